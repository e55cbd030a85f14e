{{- $wanted := .Values.priorityClassQuota }}
{{- $needed := and (contains "gke" .Capabilities.KubeVersion.Version) (hasPrefix "system-" (.Values.priorityClassName | default "")) }}
{{- if kindIs "bool" $wanted | ternary $wanted $needed }}
# GKE admits critical pods only to namespaces that have a quota for them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "flotilla.name" . }}-critical
  labels:
    {{- include "flotilla.labels" . | nindent 4 }}
spec:
  hard: { pods: 1M }
  scopeSelector:
    matchExpressions:
      - { scopeName: PriorityClass, operator: In, values: [system-cluster-critical, system-node-critical] }
{{- end }}
