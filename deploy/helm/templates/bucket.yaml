{{- if (.Values.bucket).url }}
{{- include "flotilla.checkBucket" . }}
{{- $saver := .Values.bucket.saver | default dict }}
{{- $isEnabled := kindIs "bool" $saver.enabled | ternary $saver.enabled (empty .Values.join) }}
{{- /* A save during a restore would make the empty mesh the newest snapshot. */}}
{{- if and $isEnabled (not (include "flotilla.restoresAll" .)) }}
{{- $args := list "bucket" "save" "--watch" }}
{{- with $saver.every }}{{ $args = append $args (print "--every=" .) }}{{ end }}
{{- with $saver.keepFor }}{{ $args = append $args (print "--keep-for=" .) }}{{ end }}
{{- $pod := include "flotilla.saverPod" (list . "saver" $args) | fromYaml }}
{{- $_ := set $pod.template.spec "restartPolicy" "Always" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "flotilla.name" . }}-saver
  labels:
    {{- include "flotilla.componentLabels" (list . "saver") | nindent 4 }}
spec:
  replicas: 1
  strategy: { type: Recreate } # only one saver at a time gets the bucket's lock
  selector:
    matchLabels:
      {{- include "flotilla.componentSelector" (list . "saver") | nindent 6 }}
  {{- toYaml $pod | nindent 2 }}
{{- end }}
{{- end }}
