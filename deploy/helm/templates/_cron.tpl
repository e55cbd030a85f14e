{{- /* A CronJob, from (list . COMPONENT SCHEDULE RETRIES POD-TEMPLATE). */ -}}
{{- define "flotilla.cronJob" -}}
{{- $labels := include "flotilla.componentLabels" . -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "flotilla.name" (first .) | trunc 45 | trimSuffix "-" }}-{{ index . 1 }} # at most 52 characters
  labels:
    {{- $labels | nindent 4 }}
spec:
  schedule: {{ index . 2 | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
    spec:
      backoffLimit: {{ index . 3 }}
      # A job whose pod cannot start must not block all later ones. The next run continues its work.
      activeDeadlineSeconds: 86400
      {{- last . | nindent 6 }}
{{- end -}}

{{- /* The spec of a CronJob's claim, from {size, storageClass}. */ -}}
{{- define "flotilla.claimSpec" -}}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ .size }}
{{- end -}}

{{- /* The Job that binds a CronJob's claim, from (list . POD-TEMPLATE). */ -}}
{{- define "flotilla.bindJob" -}}
# Most storage classes bind a claim when a pod uses it. Without this job, "helm install --wait" would wait for the CronJob.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flotilla.jobName" (list (first .) "bind" (last .)) }}
  labels:
    {{- include "flotilla.componentLabels" (list (first .) "bind") | nindent 4 }}
spec:
  {{- last . | nindent 2 }}
{{- end -}}
