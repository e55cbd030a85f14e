{{- /*
Helm knows kinds, such as v1/Pod, only if it has asked a cluster. The condition keeps this pod out of the output of "helm template",
in which it would be an ordinary object.
*/}}
{{- if .Capabilities.APIVersions.Has "v1/Pod" }}
{{- $admin := (.Values.admin).passwordFrom }}
{{- $pullable := (.Values.machines).repositories | default (list "**") }}
{{- $runsImage := and .Values.name (include "flotilla.machinesEnabled" .) (or (has "**" $pullable) (has "flotilla-test" $pullable)) }}
{{- $isClosed := include "flotilla.isClosed" (include "flotilla.document" . | fromJson).sections }}
{{- if and $isClosed (not (include "flotilla.machinesLogin" .)) }}{{ $runsImage = false }}{{ end }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "flotilla.name" . }}-test
  labels:
    {{- include "flotilla.mergeLabels" (list (include "flotilla.componentLabels" (list . "test")) (.Values.jobs).podLabels) | nindent 4 }}
  annotations:
    {{- with (.Values.jobs).podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation # kept for its logs
    kubectl.kubernetes.io/default-container: push
spec:
  {{- include "flotilla.jobPodDefaults" . | nindent 2 }}
  automountServiceAccountToken: false
  {{ $runsImage | empty | ternary "containers" "initContainers" }}:
    - name: push
      {{- include "flotilla.jobContainerDefaults" . | nindent 6 }}
      args:
        - chart
        - check-push
        - flotilla-test
        {{- include "flotilla.clientArgs" . | nindent 8 }}
        {{- if $admin }}
        - {{ printf "--user=%s" (.Values.admin.name | default "admin") | quote }}
        - --password-file=/etc/flotilla/admin/password
        {{- end }}
      volumeMounts:
        - {{ include "flotilla.secretMount" . }}
        {{- if $admin }}
        - { name: admin, mountPath: /etc/flotilla/admin, readOnly: true }
        {{- end }}
  {{- if $runsImage }}
  # The kubelet pulls this image after the push has ended, on the machine for whose architecture it was made.
  containers:
    - name: run
      image: {{ printf "%s/flotilla-test:latest" .Values.name | quote }}
      imagePullPolicy: Always
      {{- include "flotilla.containerSecurity" . | nindent 6 }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
  {{- end }}
  volumes:
    - {{ include "flotilla.secretVolume" . }}
    {{- with $admin }}
    {{- $ref := include "flotilla.secretRef" (list . "password") | fromJson }}
    - name: admin
      secret: { secretName: {{ $ref.name | quote }}, items: [{ key: {{ $ref.key | quote }}, path: password }], defaultMode: 0440 }
    {{- end }}
{{- end }}
