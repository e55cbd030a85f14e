{{- if include "flotilla.machinesEnabled" . }}
{{- include "flotilla.checkMachines" . }}
{{- include "flotilla.checkPodSecurity" . }}
{{- $machines := .Values.machines | default dict }}
{{- $name := printf "%s-machines" (include "flotilla.name" .) }}
{{- $login := include "flotilla.machinesLogin" . }}
{{- $directory := include "flotilla.containerdDirectory" . }}
{{- $socket := include "flotilla.containerdSocket" . }}
{{- $hostsDirectory := dig "containerd" "hostsDirectory" "" $machines }}
{{- /* A directory that is mounted itself cannot be removed, so one below $directory is not. */}}
{{- $mountsHosts := and $hostsDirectory (not (hasPrefix (printf "%s/" $directory) (printf "%s/" (clean $hostsDirectory)))) }}
{{- $server := $machines.server | default (printf "%s://%s:%d" (.Values.tls.secretName | empty | ternary "http" "https") (include "flotilla.name" .) (int .Values.service.port)) }}
{{- $usesTLS := hasPrefix "https://" $server }}
{{- /* No certificate can cover a cluster IP that Kubernetes has yet to choose, and few cover a loopback address. */}}
{{- $verify := dig "tls" "verify" nil $machines }}
{{- if not (kindIs "bool" $verify) }}
{{- $verify = and (or $machines.server .Values.service.clusterIP) (not (regexMatch "^https://(127\\.|localhost\\b|\\[::1\\])" $server)) }}
{{- end }}
{{- $caKey := dig "tls" "caKey" "ca.crt" $machines }}
{{- $caSecret := and $usesTLS $verify $caKey (dig "tls" "secretName" "" $machines | default .Values.tls.secretName) }}
{{- $port := $machines.readyPort | default 5003 | int }}
{{- /* Nodes on the machine's network may serve their metrics at that port. */}}
{{- if and .Values.hostNetwork (eq $port (int .Values.monitor.port)) }}{{ $port = add1 $port }}{{ end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.componentLabels" (list . "machines") | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "flotilla.componentSelector" (list . "machines") | nindent 6 }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: { maxUnavailable: 25% } # pulls do not need a running agent
  template:
    metadata:
      labels:
        {{- include "flotilla.mergeLabels" (list (include "flotilla.componentLabels" (list . "machines")) $machines.podLabels) | nindent 8 }}
      {{- with $machines.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      # The agent tries the address as containerd will, and must start before the pod network, whose image may come from the mesh.
      hostNetwork: true
      dnsPolicy: Default
      # containerd's files belong to root. The agent needs no capability to change them.
      securityContext:
        runAsUser: 0
        runAsGroup: 0
        seccompProfile: { type: RuntimeDefault }
        {{- with $machines.seLinuxOptions }}
        seLinuxOptions:
          {{- toYaml . | nindent 10 }}
        {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with dig "priorityClassName" "system-node-critical" $machines }}
      priorityClassName: {{ . }}
      {{- end }}
      nodeSelector:
        {{- merge (dict) ($machines.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml | nindent 8 }}
      {{- with $machines.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with dig "tolerations" (list (dict "operator" "Exists")) $machines }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: agent
          {{- include "flotilla.containerDefaults" . | nindent 10 }}
          args:
            - mirror
            - agent
            - {{ printf "--server=%s" $server | quote }}
            {{- if not $machines.server }}
            - --service={{ include "flotilla.name" . }}
            {{- end }}
            {{- if and $usesTLS (not $verify) }}
            - --insecure-tls
            {{- else if $caSecret }}
            - --ca=/etc/flotilla/ca/ca.crt
            {{- end }}
            {{- if $login }}
            - --username=machines
            - --password-file=/etc/flotilla/login/password
            {{- if not $usesTLS }}
            - --plaintext
            {{- end }}
            {{- end }}
            - --root=/host
            - {{ printf "--containerd-config=%s/config.toml" $directory | quote }}
            {{- with $hostsDirectory }}
            - {{ printf "--hosts-dir=%s" . | quote }}
            {{- end }}
            {{- range $machines.only }}
            - {{ printf "--only=%s" . | quote }}
            {{- end }}
            - --daemonset={{ $name }}
            - --kubernetes-token-file=/etc/flotilla/kubernetes/token
            - --ready-listen=127.0.0.1:{{ $port }}
          env:
            {{- if include "flotilla.reportsImages" . }}
            - { name: FLOTILLA_MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- end }}
            {{- if ne .Values.zone "default" }}
            - { name: FLOTILLA_CLUSTER, value: {{ .Values.zone | quote }} }
            {{- end }}
            {{- with $socket }}
            - { name: FLOTILLA_RUNTIME_SOCKET, value: {{ printf "/run/runtime/%s" (base .) | quote }} }
            {{- end }}
          readinessProbe:
            httpGet: { path: /readyz, port: {{ $port }}, host: 127.0.0.1 }
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            {{- dig "resources" (dict "requests" (dict "cpu" "5m" "memory" "32Mi") "limits" (dict "memory" "128Mi")) $machines | toYaml | nindent 12 }}
          volumeMounts:
            - { name: containerd, mountPath: {{ printf "/host%s" $directory | quote }} }
            {{- if $mountsHosts }}
            - { name: hosts, mountPath: {{ printf "/host%s" $hostsDirectory | quote }} }
            {{- end }}
            {{- if $socket }}
            - { name: runtime, mountPath: /run/runtime, readOnly: true }
            {{- end }}
            - { name: token, mountPath: /etc/flotilla/kubernetes, readOnly: true }
            {{- if $login }}
            - { name: login, mountPath: /etc/flotilla/login, readOnly: true }
            {{- end }}
            {{- if $caSecret }}
            - { name: ca, mountPath: /etc/flotilla/ca, readOnly: true }
            {{- end }}
      volumes:
        - name: containerd
          hostPath: { path: {{ $directory | quote }}, type: Directory }
        {{- if $mountsHosts }}
        - name: hosts
          hostPath: { path: {{ $hostsDirectory | quote }}, type: DirectoryOrCreate }
        {{- end }}
        {{- with $socket }}
        - name: runtime # the directory, because containerd makes a new socket when it restarts
          hostPath: { path: {{ dir . | quote }}, type: DirectoryOrCreate }
        {{- end }}
        - name: token
          secret: { secretName: {{ $name }}-token, defaultMode: 0400, items: [{ key: token, path: token }] }
        {{- if $login }}
        {{- $secret := include "flotilla.machinesSecret" . | fromJson }}
        - name: login
          secret: { secretName: {{ $secret.name | quote }}, defaultMode: 0400, items: [{ key: {{ $secret.key | quote }}, path: password }] }
        {{- end }}
        {{- if $caSecret }}
        - name: ca # without the private key
          secret: { secretName: {{ $caSecret | quote }}, items: [{ key: {{ $caKey | quote }}, path: ca.crt }] }
        {{- end }}
{{- end }}
