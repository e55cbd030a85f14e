{{- if gt (int .Values.founders) (int .Values.nodes) }}
{{- fail "founders: more than there are nodes" }}
{{- end }}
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
        {{- include "flotilla.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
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
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: flotilla
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env:
            - name: FLOTILLA_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: FLOTILLA_ADVERTISE
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - { name: FLOTILLA_DATA, value: /data }
            - { name: FLOTILLA_SECRET_FILE, value: /etc/flotilla/secret }
            - { name: FLOTILLA_ZONE, value: {{ .Values.zone | quote }} }
            - { name: FLOTILLA_REPLICAS, value: {{ .Values.replicas | quote }} }
            - { name: FLOTILLA_EXPECT, value: {{ include "flotilla.founders" . | quote }} }
            - { name: FLOTILLA_JOIN, value: {{ join "," (prepend .Values.join (printf "%s:5002" (include "flotilla.peers" .))) | quote }} }
            {{- if not (hasKey .Values.env "FLOTILLA_CAPACITY") }}
            - { name: FLOTILLA_CAPACITY, value: {{ .Values.persistence.capacity | default (include "flotilla.volumeBytes" .) | quote }} }
            {{- end }}
            {{- if and .Values.persistence.minFree (not (hasKey .Values.env "FLOTILLA_MIN_FREE")) }}
            - { name: FLOTILLA_MIN_FREE, value: {{ .Values.persistence.minFree | quote }} }
            {{- end }}
            {{- with .Values.featureLevel }}
            - { name: FLOTILLA_FEATURE_LEVEL, value: {{ . | quote }} }
            {{- end }}
            {{- if .Values.tls.secretName }}
            - { name: FLOTILLA_TLS_CERT, value: /etc/flotilla/tls/tls.crt }
            - { name: FLOTILLA_TLS_KEY, value: /etc/flotilla/tls/tls.key }
            # For commands in the pod. They need --insecure-tls, because the certificate does not cover this address.
            - { name: FLOTILLA_SERVER, value: "https://127.0.0.1:5000" }
            {{- end }}
            {{- if and .Values.ingress.enabled (not (hasKey .Values.env "FLOTILLA_PUBLIC_URL")) }}
            # Clients are sent there for their tokens; a node behind the Ingress cannot tell that they came by https.
            - { name: FLOTILLA_PUBLIC_URL, value: "{{ ternary "https" "http" (ne .Values.ingress.tlsSecretName "") }}://{{ .Values.ingress.host }}" }
            {{- end }}
            {{- with .Values.monitor.port }}
            - { name: FLOTILLA_METRICS_LISTEN, value: ":{{ . }}" }
            {{- end }}
            {{- range $name, $value := .Values.env }}
            - { name: {{ $name }}, value: {{ $value | quote }} }
            {{- end }}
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
            httpGet: { path: /readyz, port: registry, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: mesh, mountPath: /etc/flotilla/secret, subPath: secret, readOnly: true }
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/flotilla/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: mesh
          secret:
            secretName: {{ include "flotilla.secret" . }}
            defaultMode: 0440
        {{- if .Values.tls.secretName }}
        - name: tls
          secret:
            secretName: {{ .Values.tls.secretName }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
