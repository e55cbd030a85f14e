{{- if (.Values.backup).enabled }}
{{- $backup := .Values.backup }}
{{- if not (and $backup.schedule $backup.keep $backup.directory (hasKey $backup "blobs") (or $backup.size $backup.existingClaim $backup.url)) }}
{{- fail "backup lacks its default values: upgrade with --reset-then-reuse-values instead of --reuse-values" }}
{{- end }}
{{- $args := list "backup" "--incremental" (include "flotilla.backupLocation" (list . $backup.directory)) (printf "--keep=%d" (int $backup.keep)) (printf "--with-blobs=%t" $backup.blobs) }}
{{- if and (or $backup.encryption $backup.encryptionKeyId) (not $backup.url) }}
{{- fail "backup.encryption needs backup.url, because the bucket's server encrypts the objects" }}
{{- end }}
{{- $args = concat $args (include "flotilla.encryptionArgs" (list "backup" $backup) | fromJsonArray) }}
{{- $pod := include "flotilla.backupPod" (list . "backup" (printf "%s\n%s" (toYaml $args) (include "flotilla.clientArgs" .))) }}
{{- include "flotilla.cronJob" (list . "backup" $backup.schedule 3 $pod) }}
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
{{ include "flotilla.claimSpec" $backup }}
---
{{ include "flotilla.bindJob" (list . (include "flotilla.backupPod" (list . "bind" "- version"))) }}
{{- end }}
{{- end }}
