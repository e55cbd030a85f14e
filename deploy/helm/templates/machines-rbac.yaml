{{- if include "flotilla.machinesEnabled" . }}
{{- $name := printf "%s-machines" (include "flotilla.name" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.componentLabels" (list . "machines") | nindent 4 }}
---
# A stopping agent takes a refusal by the API for an uninstall. Unlike a pod's own token, this one stays valid when the pod is
# deleted by force.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: {{ $name }}-token
  labels:
    {{- include "flotilla.componentLabels" (list . "machines") | nindent 4 }}
  annotations:
    kubernetes.io/service-account.name: {{ $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.componentLabels" (list . "machines") | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [services], resourceNames: [{{ include "flotilla.name" . }}], verbs: [get] }
  - { apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $name }}], verbs: [get] }
  - { apiGroups: [""], resources: [namespaces], verbs: [get] } # a Role covers only its own
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotilla.componentLabels" (list . "machines") | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }} } # in the binding's namespace, which "helm template" may not know
{{- if include "flotilla.reportsImages" . }}
{{- $global := printf "%s.%s" $name .Release.Namespace }}
---
# Each agent lists the pods of its machine, in all namespaces. Kubernetes cannot limit a role to one machine.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $global }}
  labels:
    {{- include "flotilla.componentLabels" (list . "machines") | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list] }
  - { apiGroups: [batch], resources: [cronjobs], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $global }}
  labels:
    {{- include "flotilla.componentLabels" (list . "machines") | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $global }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }
{{- end }}
{{- end }}
