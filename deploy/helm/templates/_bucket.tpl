{{- /* The section "bucket" of the configuration document, as JSON. */ -}}
{{- define "flotilla.bucketSection" -}}
{{- $bucket := .Values.bucket -}}
{{- $section := dict -}}
{{- range $name, $value := pick $bucket "url" "endpoint" "region" "urlStyle" "instanceRole" "outlastsZones" -}}
  {{- if $value }}{{ $_ := set $section $name $value }}{{ end -}}
{{- end -}}
{{- if kindIs "slice" $bucket.zones }}{{ $_ := set $section "zones" $bucket.zones }}{{ end -}}
{{ toJson $section }}
{{- end -}}

{{- /* Refuses a bucket that the nodes would refuse, or fail to read, only after the installation. */ -}}
{{- define "flotilla.checkBucket" -}}
{{- $bucket := .Values.bucket -}}
{{- $env := .Values.env | default dict -}}
{{- if (.Values.edge).of -}}
  {{- fail "bucket.url excludes edge.of, because a site keeps all its images on its disks" -}}
{{- else if not (or $bucket.secretName $bucket.instanceRole .Values.serviceAccountName $env.AWS_ACCESS_KEY_ID) -}}
  {{- fail "the nodes need credentials to read bucket.url: set bucket.secretName, serviceAccountName or bucket.instanceRole" -}}
{{- else if and .Values.join (not (kindIs "slice" $bucket.zones)) -}}
  {{- fail "bucket.zones is required with join: list the zones whose disks the bucket relieves, the same in all releases" -}}
{{- else if and (gt (len ($bucket.zones | default list)) 1) (not $bucket.outlastsZones) -}}
  {{- fail "bucket.zones has several zones: list only the bucket's own, or set bucket.outlastsZones if it survives the loss of any of them" -}}
{{- end -}}
{{- end -}}

{{- /* The template of a pod that runs a command with the saver's key, from (list . COMPONENT ARGS). ARGS is a list. */ -}}
{{- define "flotilla.saverPod" -}}
{{- $root := first . -}}
{{- $server := pick $root.Values.bucket "endpoint" "region" "instanceRole" "caConfigMap" -}}
{{- $access := merge $server ($root.Values.bucket.saver | default dict) -}}
{{- if not (or $access.secretName $access.serviceAccountName $access.instanceRole) -}}
  {{- fail "the saver needs credentials to write bucket.url: set bucket.saver.secretName or bucket.saver.serviceAccountName" -}}
{{- end -}}
{{- $args := concat (last .) (include "flotilla.encryptionArgs" (list "bucket.saver" $access) | fromJsonArray) -}}
{{ include "flotilla.storePod" (list $root (index . 1) $access (printf "%s\n%s" (toYaml $args) (include "flotilla.clientArgs" $root))) }}
{{- end -}}
