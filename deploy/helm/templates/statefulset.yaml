{{- include "flotilla.checkVolumeSize" . }}
{{- $document := include "flotilla.document" . | fromJson }}
{{- $edgeSources := include "flotilla.edgeSources" . | trim }}
{{- $scheme := ternary "HTTPS" "HTTP" (ne .Values.tls.secretName "") }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "flotilla.name" . }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.nodes }}
  serviceName: {{ include "flotilla.peers" . }}
  # All at once: the initial nodes create the mesh together, and none is ready before that.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.whenDeleted }}
    whenScaled: {{ .Values.persistence.whenScaled }}
  selector:
    matchLabels:
      {{- include "flotilla.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "flotilla.mergeLabels" (list (include "flotilla.labels" .) .Values.podLabels) | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "flotilla.podDefaults" . | nindent 6 }}
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "flotilla.selector" . | nindent 14 }}
      affinity:
        {{- include "flotilla.affinity" . | nindent 8 }}
      {{- $tolerations := .Values.tolerations | default list }}
      {{- if hasPrefix "system-" (.Values.priorityClassName | default "") }}
      {{- /* Only a running node can free its cache. The kubelet admits no other than critical pods under disk pressure. */}}
      {{- $tolerations = append $tolerations (dict "key" "node.kubernetes.io/disk-pressure" "operator" "Exists" "effect" "NoSchedule") }}
      {{- end }}
      {{- if .Values.hostNetwork }}
      {{- /* A machine is not ready without its pod network, whose image may have to come from this node. */}}
      {{- range list "not-ready" "network-unavailable" }}
      {{- $tolerations = append $tolerations (dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoSchedule") }}
      {{- end }}
      {{- end }}
      {{- with $tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: flotilla
          {{- include "flotilla.containerDefaults" . | nindent 10 }}
          args: [serve]
          {{- with (.Values.bucket).secretName }}
          envFrom:
            - secretRef: { name: {{ . | quote }} }
          {{- end }}
          env:
            {{- include "flotilla.nodeEnv" . | trim | nindent 12 }}
          ports:
            - { name: registry, containerPort: 5000 }
            - { name: peers, containerPort: 5001 }
            - { name: gossip, containerPort: 5002 }
            - { name: gossip-udp, containerPort: 5002, protocol: UDP }
            {{- with .Values.monitor.port }}
            - { name: metrics, containerPort: {{ . }} }
            {{- end }}
          # A node that replays a long log answers late; one that looks for its mesh is alive and not ready.
          startupProbe:
            httpGet: { path: /healthz, port: registry, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: registry, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: "/readyz?preferred", port: registry, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - {{ include "flotilla.secretMount" . }}
            {{- if $document.sections }}
            # Without subPath, so that the kubelet updates the files.
            - { name: config, mountPath: /etc/flotilla/config, readOnly: true }
            {{- end }}
            {{- if $edgeSources }}
            - { name: edge, mountPath: /etc/flotilla/edge, readOnly: true }
            {{- end }}
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/flotilla/tls, readOnly: true }
            {{- end }}
            {{- if (.Values.bucket).caConfigMap }}
            - { name: bucket-ca, mountPath: /etc/flotilla/bucket, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {{ include "flotilla.secretVolume" . }}
        {{- if $document.sections }}
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: {{ include "flotilla.name" . }}-config }
              {{- range $path, $ref := $document.files }}
              - secret: { name: {{ $ref.name | quote }}, items: [{ key: {{ $ref.key | quote }}, path: {{ $path | quote }} }] }
              {{- end }}
        {{- end }}
        {{- with $edgeSources }}
        - name: edge
          projected:
            defaultMode: 0440
            sources:
              {{- . | nindent 14 }}
        {{- end }}
        {{- if .Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ .Values.tls.secretName }}
            defaultMode: 0440
        {{- end }}
        {{- with (.Values.bucket).caConfigMap }}
        - { name: bucket-ca, configMap: { name: {{ . | quote }} } }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates: # immutable, so without labels
    - apiVersion: v1 # the API server adds this and the kind, and Argo CD would report the difference
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
