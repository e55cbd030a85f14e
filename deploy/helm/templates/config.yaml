{{- with (include "flotilla.document" . | fromJson).sections }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.name" $ }}-config
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
data:
  flotilla.yaml: |
    {{- toYaml . | nindent 4 }}
{{- end }}
