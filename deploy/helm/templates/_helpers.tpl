{{- /*
Names, labels and the parts that all pods share.

"helm upgrade --reuse-values" from an earlier chart supplies none of the values that were added since. So templates read those as
(.Values.group).key, which is empty if the group is absent.
*/ -}}

{{- define "flotilla.name" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride -}}
{{- else if contains "flotilla" .Release.Name -}}
{{- .Release.Name | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-flotilla" (.Release.Name | trunc 41 | trimSuffix "-") -}}
{{- end -}}
{{- end -}}

{{- define "flotilla.peers" -}}
{{ include "flotilla.name" . }}-peers
{{- end -}}

{{- define "flotilla.secret" -}}
{{ .Values.secret.existing | default (printf "%s-mesh" (include "flotilla.name" .)) }}
{{- end -}}

{{- /* Name of a Job, from (list . PURPOSE SPEC). The spec of a Job is immutable, so another spec gets another name. */ -}}
{{- define "flotilla.jobName" -}}
{{- $suffix := printf "-%s-%s" (index . 1) (index . 2 | sha256sum | trunc 8) -}}
{{ include "flotilla.name" (first .) | trunc (sub 63 (len $suffix) | int) | trimSuffix "-" }}{{ $suffix }}
{{- end -}}

{{- /* Selects the pods of the StatefulSet, and no others. The selector is immutable. */ -}}
{{- define "flotilla.selector" -}}
app.kubernetes.io/name: flotilla
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "flotilla.labels" -}}
{{ include "flotilla.selector" . }}
{{ include "flotilla.versionLabels" . }}
{{- end -}}

{{- /* Selects other pods than the nodes, from (list . COMPONENT). The name differs, so that Services send them no requests. */ -}}
{{- define "flotilla.componentSelector" -}}
app.kubernetes.io/name: flotilla-{{ index . 1 }}
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- end -}}

{{- define "flotilla.componentLabels" -}}
{{ include "flotilla.componentSelector" . }}
app.kubernetes.io/component: {{ index . 1 }}
{{ include "flotilla.versionLabels" (first .) }}
{{- end -}}

{{- define "flotilla.versionLabels" -}}
app.kubernetes.io/version: {{ include "flotilla.labelValue" (include "flotilla.tag" . | splitList "@" | first) }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ include "flotilla.labelValue" (printf "%s-%s" .Chart.Name .Chart.Version) }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- /* The labels in the YAML text LABELS, overridden by those in the map EXTRA, from (list LABELS EXTRA). */ -}}
{{- define "flotilla.mergeLabels" -}}
{{ mergeOverwrite (first . | fromYaml) (last . | default dict) | toYaml }}
{{- end -}}

{{- /* The metadata of a pod that runs once, from (list . COMPONENT). */ -}}
{{- define "flotilla.jobPodMetadata" -}}
{{- $jobs := (first .).Values.jobs | default dict -}}
labels:
  {{- include "flotilla.mergeLabels" (list (include "flotilla.componentLabels" .) $jobs.podLabels) | nindent 2 }}
{{- with $jobs.podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "flotilla.labelValue" -}}
{{ regexReplaceAll "[^A-Za-z0-9._-]" . "_" | trunc 63 | trimAll "._-" | quote }}
{{- end -}}

{{- /* A value as a quoted string. Helm reads numbers as floats, and would print 2000000 as 2e+06. */ -}}
{{- define "flotilla.quote" -}}
{{- if kindIs "float64" . }}{{ toJson . | quote }}{{ else if kindIs "invalid" . }}""{{ else }}{{ quote . }}{{ end -}}
{{- end -}}

{{- /* The image's tag. Only the project's own repository is known to have a tag for each version. */ -}}
{{- define "flotilla.tag" -}}
{{ .Values.image.tag | default (eq .Values.image.repository "ghcr.io/flotilla-registry/flotilla" | ternary .Chart.AppVersion "latest") }}
{{- end -}}

{{- /* The image reference, without quotes. */ -}}
{{- define "flotilla.image" -}}
{{- $tag := include "flotilla.tag" . -}}
{{- with .Values.image.digest }}{{ $tag = printf "%s@%s" (splitList "@" $tag | first) . }}{{ end -}}
{{ .Values.image.repository }}:{{ $tag }}
{{- end -}}

{{- /* "true" if the DaemonSet configures the machines, else "". */ -}}
{{- define "flotilla.machinesEnabled" -}}
{{- $enabled := (.Values.machines).enabled -}}
{{- $default := and (or .Values.name .Values.upstreams) (ne (.Values.platform | default "") "openshift") -}}
{{- if kindIs "bool" $enabled | ternary $enabled $default }}true{{ end -}}
{{- end -}}

{{- /* "true" if the machines pull as the robot "machines", and "" if they pull anonymously. */ -}}
{{- define "flotilla.machinesLogin" -}}
{{- $login := (.Values.machines).login -}}
{{- $default := or (kindIs "slice" .Values.robots) (.Values.machines).secretFrom -}}
{{- if and (include "flotilla.machinesEnabled" .) (kindIs "bool" $login | ternary $login $default) }}true{{ end -}}
{{- end -}}

{{- /* {name, key} of the secret of the robot "machines", as JSON. */ -}}
{{- define "flotilla.machinesSecret" -}}
{{- $generated := dict "name" (printf "%s-machines" (include "flotilla.name" .)) "key" "machines" -}}
{{ include "flotilla.secretRef" (list ((.Values.machines).secretFrom | default $generated) "password") }}
{{- end -}}

{{- /* {name, key} as JSON, from (list SECRET DEFAULT-KEY). */ -}}
{{- define "flotilla.secretRef" -}}
{{- $ref := first . -}}
{{- if kindIs "string" $ref }}{{ $ref = dict "name" $ref }}{{ end -}}
{{ dict "name" $ref.name "key" ($ref.key | default (last .)) | toJson }}
{{- end -}}

{{- /* Fields of a pod's spec. With flotilla.containerDefaults, they meet the Pod Security Standard "restricted". */ -}}
{{- define "flotilla.podDefaults" -}}
{{- $security := .Values.podSecurityContext -}}
{{- if not (kindIs "map" $security) -}}
  {{- $security = dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532
    "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- end -}}
{{- /* OpenShift assigns the IDs. Null values would do the same, but Argo CD may drop them. */ -}}
{{- if eq (.Values.platform | default "") "openshift" }}{{ $security = omit $security "runAsUser" "runAsGroup" "fsGroup" }}{{ end -}}
enableServiceLinks: false
securityContext:
  {{- toYaml $security | nindent 2 }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- /* Fields of the spec of a pod that runs once. */ -}}
{{- define "flotilla.jobPodDefaults" -}}
{{ include "flotilla.podDefaults" . }}
restartPolicy: Never
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "flotilla.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end -}}

{{- define "flotilla.containerDefaults" -}}
image: {{ include "flotilla.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{ include "flotilla.containerSecurity" . }}
{{- end -}}

{{- /* Fields of a container that runs one command. It has the nodes' resources, which satisfy the namespace's quota. */ -}}
{{- define "flotilla.jobContainerDefaults" -}}
{{ include "flotilla.containerDefaults" . }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
{{- end -}}

{{- define "flotilla.secretVolume" -}}
{ name: mesh, secret: { secretName: {{ include "flotilla.secret" . | quote }}, defaultMode: 0440 } }
{{- end -}}

{{- define "flotilla.secretMount" -}}
{ name: mesh, mountPath: /etc/flotilla/secret, subPath: secret, readOnly: true }
{{- end -}}

{{- /* Items of args that send a command to the Service. A certificate seldom covers the Service's name. */ -}}
{{- define "flotilla.serverArgs" -}}
- --server={{ .Values.tls.secretName | empty | ternary "http" "https" }}://{{ include "flotilla.name" . }}:{{ .Values.service.port }}
- {{ .Values.tls.secretName | empty | ternary "--plaintext" "--insecure-tls" }}
{{- end -}}

{{- /* flotilla.serverArgs for a container with flotilla.secretMount. */ -}}
{{- define "flotilla.clientArgs" -}}
{{ include "flotilla.serverArgs" . }}
- --secret-file=/etc/flotilla/secret
{{- end -}}
