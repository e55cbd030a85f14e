{{- if .Values.ingress.enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "flotilla.name" . }}
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
  {{- with .Values.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with .Values.ingress.tlsSecretName }}
  tls:
    - hosts: [{{ $.Values.ingress.host | quote }}]
      secretName: {{ . }}
  {{- end }}
  rules:
    - host: {{ .Values.ingress.host | quote }}
      http:
        paths:
          - path: /v2/
            pathType: Prefix
            backend:
              service:
                name: {{ include "flotilla.name" . }}
                port: { name: registry }
          # Where docker login and the other clients get their tokens.
          - path: /token
            pathType: Exact
            backend:
              service:
                name: {{ include "flotilla.name" . }}
                port: { name: registry }
          {{- if .Values.ingress.sites }}
          {{- range list "enrol" "list" "logbook" "manifests" "report" }}
          - path: /flotilla/v1/edge/{{ . }}
            pathType: Exact
            backend:
              service:
                name: {{ include "flotilla.name" $ }}
                port: { name: registry }
          {{- end }}
          {{- end }}
{{- end }}
