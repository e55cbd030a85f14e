{{- $wanted := .Values.priorityClassQuota }}
{{- /* Some tools pass the version without its suffix, but with the API groups. */}}
{{- $isGKE := or (contains "gke" .Capabilities.KubeVersion.Version) (.Capabilities.APIVersions.Has "networking.gke.io/v1") }}
{{- $needed := and $isGKE (or (hasPrefix "system-" (.Values.priorityClassName | default "")) (include "flotilla.machinesEnabled" .)) }}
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
