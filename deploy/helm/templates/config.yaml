{{- with (include "flotilla.document" . | fromJson).sections }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "flotilla.name" $ }}-config
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
data:
  flotilla.yaml: |
    {{- if include "flotilla.restoresAll" $ }}
    # A backup is being restored. Without this line the file is a new version, which the nodes apply over the backup's.
    {{- end }}
    {{- toYaml . | nindent 4 }}
{{- end }}
