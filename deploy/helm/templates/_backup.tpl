{{- define "flotilla.backupClaim" -}}
{{ (.Values.backup).existingClaim | default (printf "%s-backup" (include "flotilla.name" .)) }}
{{- end -}}

{{- /* The path or the URL of a directory of backups, from (list . DIRECTORY). */ -}}
{{- define "flotilla.backupLocation" -}}
{{ ((first .).Values.backup).url | default "/backup" | trimSuffix "/" }}/{{ last . }}
{{- end -}}

{{- /* "true" while a whole backup is being restored, or a bucket taken over, else "". */ -}}
{{- define "flotilla.restoresAll" -}}
{{- if and (or (.Values.restore).directory (.Values.restore).takeOver) (not (.Values.restore).repository) }}true{{ end -}}
{{- end -}}

{{- /* The flags for encryption by a bucket's server, as JSON, from (list NAME-OF-GROUP GROUP-OF-VALUES). */ -}}
{{- define "flotilla.encryptionArgs" -}}
{{- $name := first . -}}
{{- $group := last . -}}
{{- $args := list -}}
{{- with $group.encryption }}{{ $args = append $args (print "--s3-encryption=" .) }}{{ end -}}
{{- with $group.encryptionKeyId -}}
  {{- if not (hasPrefix "aws:kms" ($group.encryption | default "")) -}}
    {{- fail (printf "%s.encryptionKeyId needs %s.encryption=aws:kms" $name $name) -}}
  {{- end -}}
  {{- $args = append $args (print "--s3-encryption-key-id=" .) -}}
{{- end -}}
{{ toJson $args }}
{{- end -}}

{{- /* The template of a pod that runs a command with the bucket, or the volume at /backup, from (list . COMPONENT ARGS). ARGS is YAML. */ -}}
{{- define "flotilla.backupPod" -}}
{{- $root := first . -}}
{{- $bucket := dict -}}
{{- if ($root.Values.backup).url -}}
  {{- $bucket = $root.Values.backup -}}
  {{- if not (or $bucket.secretName $bucket.serviceAccountName $bucket.instanceRole) -}}
    {{- fail "backup.url needs credentials: set backup.secretName, backup.serviceAccountName or backup.instanceRole" -}}
  {{- end -}}
{{- end -}}
{{ include "flotilla.storePod" (list $root (index . 1) $bucket (last .)) }}
{{- end -}}

{{- /* Like flotilla.backupPod, from (list . COMPONENT BUCKET ARGS). BUCKET has the server and the credentials, and is empty for the volume. */ -}}
{{- define "flotilla.storePod" -}}
{{- $root := first . -}}
{{- $bucket := index . 2 -}}
{{- $env := dict "AWS_ENDPOINT_URL" $bucket.endpoint "AWS_REGION" $bucket.region "AWS_CA_BUNDLE" (and $bucket.caConfigMap "/etc/flotilla/bucket/ca.crt") -}}
template:
  metadata:
    {{- include "flotilla.jobPodMetadata" (list $root (index . 1)) | nindent 4 }}
  spec:
    {{- include "flotilla.jobPodDefaults" $root | nindent 4 }}
    automountServiceAccountToken: false
    {{- with $bucket.serviceAccountName }}
    serviceAccountName: {{ . | quote }}
    {{- end }}
    containers:
      - name: {{ index . 1 }}
        {{- include "flotilla.jobContainerDefaults" $root | nindent 8 }}
        args:
          {{- last . | nindent 10 }}
          {{- if $bucket.instanceRole }}
          - --s3-instance-role
          {{- end }}
          {{- with $bucket.urlStyle }}
          - {{ print "--s3-url-style=" . | quote }}
          {{- end }}
          {{- with $bucket.timeout }}
          - {{ print "--s3-timeout=" . | quote }}
          {{- end }}
        {{- with $bucket.secretName }}
        envFrom:
          - secretRef: { name: {{ . | quote }} }
        {{- end }}
        {{- if values $env | compact }}
        env:
          {{- range $name, $value := $env }}{{ if $value }}{{ include "flotilla.envEntry" (list $name $value) | trim | nindent 10 }}{{ end }}{{ end }}
        {{- end }}
        volumeMounts:
          - {{ include "flotilla.secretMount" $root }}
          {{- if not $bucket }}
          - { name: backup, mountPath: /backup }
          {{- else if $bucket.caConfigMap }}
          - { name: bucket-ca, mountPath: /etc/flotilla/bucket, readOnly: true }
          {{- end }}
    volumes:
      - {{ include "flotilla.secretVolume" $root }}
      {{- if not $bucket }}
      - { name: backup, persistentVolumeClaim: { claimName: {{ include "flotilla.backupClaim" $root | quote }} } }
      {{- else if $bucket.caConfigMap }}
      - { name: bucket-ca, configMap: { name: {{ $bucket.caConfigMap | quote }} } }
      {{- end }}
{{- end -}}
