{{- define "flotilla.name" -}}
{{- if contains "flotilla" .Release.Name -}}
{{- .Release.Name | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-flotilla" (.Release.Name | trunc 41 | trimSuffix "-") -}}
{{- end -}}
{{- end -}}

{{- define "flotilla.selector" -}}
app.kubernetes.io/name: flotilla
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "flotilla.labels" -}}
{{ include "flotilla.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{- define "flotilla.peers" -}}
{{ include "flotilla.name" . }}-peers
{{- end -}}

{{- define "flotilla.secret" -}}
{{ .Values.secret.existing | default (printf "%s-mesh" (include "flotilla.name" .)) }}
{{- end -}}

{{- /* The names of the first nodes: a pod's name is its node's. */ -}}
{{- define "flotilla.founders" -}}
{{- $names := list -}}
{{- range $i := until (int .Values.founders) -}}
{{- $names = append $names (printf "%s-%d" (include "flotilla.name" $) $i) -}}
{{- end -}}
{{ join "," $names }}
{{- end -}}

{{/* persistence.size in bytes. flotilla reads neither the fractions nor the decimal units of Kubernetes. */}}
{{- define "flotilla.volumeBytes" -}}
{{- $size := .Values.persistence.size -}}
{{- $bytes := regexFind "^[0-9.]+" $size | float64 -}}
{{- range until (get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (regexFind "[KMGTPE]" $size) | int) -}}
{{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $size)) -}}
{{- end -}}
{{- printf "%.0f" $bytes -}}
{{- end -}}
