{{- with (include "flotilla.document" . | fromJson).sections }}
{{- $name := printf "%s-config" (include "flotilla.name" $) }}
{{- $document := toYaml . }}
{{- /*
The nodes apply every new text, and that undoes what commands have changed in its sections. So the installed text stays if it only lacks
empty keys of the policy, as that of an earlier chart does.
*/}}
{{- $installedText := include "flotilla.lookup" (list $ "v1" "ConfigMap" $name) | fromJson | dig "data" "flotilla.yaml" "" | trim }}
{{- $installed := fromYaml $installedText }}
{{- if and (hasKey $installed "rules") (not (hasPrefix "#" $installedText)) }}
{{- include "flotilla.completePolicy" $installed }}
{{- if eq (toYaml $installed) $document }}{{ $document = $installedText }}{{ end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.labels" $ | nindent 4 }}
data:
  flotilla.yaml: |
    {{- if include "flotilla.restoresAll" $ }}
    # A backup is being restored. Without this line the file is a new version, which the nodes apply over the backup's.
    {{- end }}
    {{- $document | nindent 4 }}
{{- end }}
