{{- /*
Drains the nodes that an upgrade or a rollback is about to stop. Argo CD also runs this Job before the first install, so it needs no
other object of the release. "kubectl apply" treats it as an ordinary object: it deletes itself, so that the same size can come again.
*/ -}}
{{- define "flotilla.scaleJobSpec" -}}
backoffLimit: 1
ttlSecondsAfterFinished: 120
template:
  metadata:
    labels:
      {{- include "flotilla.componentLabels" (list . "scale") | nindent 6 }}
  spec:
    {{- include "flotilla.jobPodDefaults" . | nindent 4 }}
    automountServiceAccountToken: false
    containers:
      - name: scale
        {{- include "flotilla.jobContainerDefaults" . | nindent 8 }}
        args:
          - scale
          - {{ include "flotilla.name" . | quote }}
          - --nodes={{ int .Values.nodes }}
          - {{ printf "--zone=%v" (get (.Values.env | default dict) "FLOTILLA_ZONE" | default .Values.zone) | quote }}
          - --server=http://{{ include "flotilla.peers" . }}:5000
          - --headless
          # The running nodes may use TLS or not, whatever the new values say. The command finds that out.
          - --plaintext
          - --insecure-tls
          - --secret-file=/etc/flotilla/mesh/secret
        volumeMounts:
          - { name: mesh, mountPath: /etc/flotilla/mesh, readOnly: true }
    volumes:
      - { name: mesh, secret: { secretName: {{ include "flotilla.secret" . | quote }}, defaultMode: 0440, optional: true } }
{{- end -}}

{{- $spec := include "flotilla.scaleJobSpec" . }}
{{- $hooks := "pre-upgrade,pre-rollback" }}
{{- $running := (include "flotilla.lookup" (list . "apps/v1" "StatefulSet" (include "flotilla.name" .)) | fromJson).spec }}
{{- /* With a held feature level, the image may be going back to a release that lacks the command. */}}
{{- if and .Values.featureLevel $running (le (int $running.replicas) (int .Values.nodes)) }}{{ $hooks = "pre-rollback" }}{{ end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flotilla.jobName" (list . "scale" $spec) }}
  labels:
    {{- include "flotilla.componentLabels" (list . "scale") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- $spec | nindent 2 }}
