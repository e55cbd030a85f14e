{{- if (.Values.backup).enabled }}
{{- $backup := .Values.backup }}
{{- if not (and $backup.schedule $backup.keep $backup.directory (hasKey $backup "blobs") (or $backup.size $backup.existingClaim $backup.url)) }}
{{- fail "backup lacks its default values: upgrade with --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- $args := list "backup" "--incremental" (include "flotilla.backupLocation" (list . $backup.directory)) (printf "--keep=%d" (int $backup.keep)) (printf "--with-blobs=%t" $backup.blobs) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "flotilla.name" . | trunc 45 | trimSuffix "-" }}-backup # at most 52 characters
  labels:
    {{- include "flotilla.componentLabels" (list . "backup") | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        {{- include "flotilla.componentLabels" (list . "backup") | nindent 8 }}
    spec:
      backoffLimit: 3
      # A job whose pod cannot start must not block all later ones. The next run keeps the blobs that had arrived.
      activeDeadlineSeconds: 86400
      {{- include "flotilla.backupPod" (list . "backup" (printf "%s\n%s" (toYaml $args) (include "flotilla.clientArgs" .))) | nindent 6 }}
{{- if not (or $backup.existingClaim $backup.url) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "flotilla.backupClaim" . }}
  labels:
    {{- include "flotilla.componentLabels" (list . "backup") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size }}
{{- $pod := include "flotilla.backupPod" (list . "bind" "- version") }}
---
# Most storage classes bind a claim when a pod uses it. Without this job, "helm install --wait" would wait for the first backup.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flotilla.jobName" (list . "bind" $pod) }}
  labels:
    {{- include "flotilla.componentLabels" (list . "bind") | nindent 4 }}
spec:
  {{- $pod | nindent 2 }}
{{- end }}
{{- end }}
