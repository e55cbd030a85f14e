{{- if (.Values.scan).enabled }}
{{- $scan := .Values.scan }}
{{- if not (and $scan.schedule $scan.scanner $scan.images $scan.cache $scan.podSecurityContext) }}
{{- fail "scan lacks its default values: upgrade with --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- include "flotilla.checkScanIsolation" . }}
{{- include "flotilla.cronJob" (list . "scan" $scan.schedule 0 (include "flotilla.scanPod" .)) }}
{{- if not $scan.cache.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "flotilla.scanClaim" . }}
  labels:
    {{- include "flotilla.componentLabels" (list . "scan") | nindent 4 }}
{{ include "flotilla.claimSpec" $scan.cache }}
---
{{ include "flotilla.bindJob" (list . (include "flotilla.scanBindPod" .)) }}
{{- end }}
{{- end }}
