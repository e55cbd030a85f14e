{{- if or (.Values.restore).directory (.Values.restore).takeOver }}
{{- $restore := .Values.restore }}
{{- $args := list "restore" "--yes" }}
{{- with $restore.snapshot }}{{ $args = append $args (printf "--snapshot=%s" .) }}{{ end }}
{{- $pod := "" }}
{{- if $restore.takeOver }}
  {{- if or $restore.directory $restore.repository (not (.Values.bucket).url) }}
    {{- fail "restore.takeOver needs bucket.url, and excludes restore.directory and restore.repository" }}
  {{- end }}
  {{- with .Values.bucket.urlStyle }}{{ $args = append $args (print "--s3-url-style=" .) }}{{ end }}
  {{- $pod = include "flotilla.saverPod" (list . "restore" (concat $args (list "--take-over" .Values.bucket.url))) }}
{{- else }}
  {{- if and (include "flotilla.restoresAll" .) (.Values.backup).enabled (eq $restore.directory (.Values.backup).directory) }}
    {{- fail (printf "backup.directory: %s belongs to the mesh that made the backups; give the restored mesh another directory" $restore.directory) }}
  {{- end }}
  {{- $args = append $args (include "flotilla.backupLocation" (list . $restore.directory)) }}
  {{- with $restore.repository }}{{ $args = append $args (printf "--repo=%s" .) }}{{ end }}
  {{- $pod = include "flotilla.backupPod" (list . "restore" (printf "%s\n%s" (toYaml $args) (include "flotilla.clientArgs" .))) }}
{{- end }}
# The job is kept when it ends, so that the next upgrade or sync does not run it again.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flotilla.jobName" (list . "restore" $pod) }}
  labels:
    {{- include "flotilla.componentLabels" (list . "restore") | nindent 4 }}
spec:
  backoffLimit: 8 # about 20 minutes for a new mesh to start
  {{- $pod | nindent 2 }}
{{- end }}
