{{- /*
An object of the release's namespace or of the cluster as JSON, from (list . API-VERSION KIND NAME); without NAME, their list. It is {}
if the object is absent, and always under "helm template" and Argo CD.
deploy/test/kube/helm.sh replaces this file to render upgrades without a cluster.
*/ -}}
{{- define "flotilla.lookup" -}}
{{ lookup (index . 1) (index . 2) (first .).Release.Namespace (index . 3) | toJson }}
{{- end -}}

{{- /* The cluster's version with the suffix of its distribution, which Helm 3 removes from --kube-version. */ -}}
{{- define "flotilla.kubeVersion" -}}
{{ .Capabilities.KubeVersion.Version }}
{{- end -}}
