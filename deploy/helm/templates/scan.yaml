{{- if (.Values.scan).enabled }}
{{- $scan := .Values.scan }}
{{- if not (and $scan.schedule $scan.scanner $scan.images $scan.cache $scan.podSecurityContext) }}
{{- fail "scan lacks its default values: upgrade with --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- include "flotilla.checkScanIsolation" . }}
{{- if $scan.watch }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "flotilla.name" . }}-scan
  labels:
    {{- include "flotilla.componentLabels" (list . "scan") | nindent 4 }}
spec:
  replicas: 1
  strategy: { type: Recreate } # only one machine at a time can mount the cache
  selector:
    matchLabels:
      {{- include "flotilla.componentSelector" (list . "scan") | nindent 6 }}
  {{- include "flotilla.scanPod" . | nindent 2 }}
{{- else }}
{{- include "flotilla.cronJob" (list . "scan" $scan.schedule 0 (include "flotilla.scanPod" .)) }}
{{- end }}
{{- if not $scan.cache.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "flotilla.scanClaim" . }}
  labels:
    {{- include "flotilla.componentLabels" (list . "scan") | nindent 4 }}
{{ include "flotilla.claimSpec" $scan.cache }}
{{- if not $scan.watch }}{{/* The Deployment's own pod binds the claim at once. */}}
---
{{ include "flotilla.bindJob" (list . (include "flotilla.scanBindPod" .)) }}
{{- end }}
{{- end }}
{{- end }}
