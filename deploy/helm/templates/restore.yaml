{{- if (.Values.restore).directory }}
{{- $restore := .Values.restore }}
{{- if and (include "flotilla.restoresAll" .) (.Values.backup).enabled (eq $restore.directory (.Values.backup).directory) }}
{{- fail (printf "backup.directory: %s belongs to the mesh that made the backups; give the restored mesh another directory" $restore.directory) }}
{{- end }}
{{- $args := list "restore" "--yes" (include "flotilla.backupLocation" (list . $restore.directory)) }}
{{- with $restore.snapshot }}{{ $args = append $args (printf "--snapshot=%s" .) }}{{ end }}
{{- with $restore.repository }}{{ $args = append $args (printf "--repo=%s" .) }}{{ end }}
{{- $pod := include "flotilla.backupPod" (list . "restore" (printf "%s\n%s" (toYaml $args) (include "flotilla.clientArgs" .))) }}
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
