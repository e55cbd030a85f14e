{{- /* Parts of the DaemonSet, and what the chart knows of the cluster's machines. */ -}}

{{- /*
The value "platform", or else "k3s" or "rke2" by the cluster's version. These can also run with a containerd of the machine's own, so
a DaemonSet that works with the usual directory keeps it.
*/ -}}
{{- define "flotilla.platform" -}}
{{- $platform := .Values.platform | default (regexFind "\\+(k3s|rke2)" (include "flotilla.kubeVersion" .) | trimPrefix "+") -}}
{{- if and $platform (not .Values.platform) (include "flotilla.machinesEnabled" .) -}}
  {{- $running := include "flotilla.lookup" (list . "apps/v1" "DaemonSet" (printf "%s-machines" (include "flotilla.name" .))) | fromJson -}}
  {{- range dig "spec" "template" "spec" "volumes" list $running -}}
    {{- if and (eq ((.hostPath).path | default "") "/etc/containerd") ($running.status).numberReady }}{{ $platform = "" }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- $platform -}}
{{- end -}}

{{- /* The directory of containerd's config.toml. */ -}}
{{- define "flotilla.containerdDirectory" -}}
{{- $platform := include "flotilla.platform" . -}}
{{- $default := has $platform (list "k3s" "rke2") | ternary (printf "/var/lib/rancher/%s/agent/etc/containerd" $platform) "/etc/containerd" -}}
{{- ((.Values.machines).containerd).directory | default $default | clean -}}
{{- end -}}

{{- /* "true" if the machines run the containerd of K3s or RKE2, else "". */ -}}
{{- define "flotilla.isRancher" -}}
{{- if hasPrefix "/var/lib/rancher/" (include "flotilla.containerdDirectory" .) }}true{{ end -}}
{{- end -}}

{{- /* The socket of containerd, or "". It follows the directory, because a machine may have a second containerd, such as Docker's. */ -}}
{{- define "flotilla.containerdSocket" -}}
{{- $socket := ((.Values.machines).containerd).socket -}}
{{- if kindIs "string" $socket }}{{ $socket -}}
{{- else if include "flotilla.isRancher" . }}/run/k3s/containerd/containerd.sock
{{- else if eq (include "flotilla.containerdDirectory" .) "/etc/containerd" }}/run/containerd/containerd.sock
{{- end -}}
{{- end -}}

{{- /* "true" if the agents list the pods of their machines, else "". */ -}}
{{- define "flotilla.reportsImages" -}}
{{- if dig "reportImages" true (.Values.machines | default dict) }}true{{ end -}}
{{- end -}}

{{- /* The hosts of the upstreams of which no rule lets the robot "machines" pull anything, as JSON, from (list . SECTIONS). */ -}}
{{- define "flotilla.upstreamsDeniedToMachines" -}}
{{- $sections := last . -}}
{{- $denied := list -}}
{{- if and (include "flotilla.machinesLogin" (first .)) (hasKey $sections "rules") -}}
  {{- $patterns := ($sections.anonymous).pull | default list -}}
  {{- range $sections.rules -}}
    {{- if and (or (has "machines" .who) (has "*" .who)) .allow }}{{ $patterns = concat $patterns .repositories }}{{ end -}}
  {{- end -}}
  {{- range $upstream := $sections.upstreams -}}
    {{- $folder := printf "%s/" ($upstream.host | replace ":" "_") -}}
    {{- $isAllowed := eq $upstream.host "*" -}}
    {{- range $patterns -}}
      {{- $literal := regexFind "^[^*?\\[{]*" . | replace ":" "_" -}}
      {{- if or (hasPrefix $folder $literal) (hasPrefix $literal $folder) }}{{ $isAllowed = true }}{{ end -}}
    {{- end -}}
    {{- if not $isAllowed }}{{ $denied = append $denied $upstream.host }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- toJson $denied -}}
{{- end -}}

{{- /* Fails if the namespace would refuse the agents' pods. Helm would wait for them until its timeout, and not say why. */ -}}
{{- define "flotilla.checkPodSecurity" -}}
{{- $label := "pod-security.kubernetes.io/enforce" -}}
{{- $level := include "flotilla.lookup" (list . "v1" "Namespace" .Release.Namespace) | fromJson | dig "metadata" "labels" $label "privileged" -}}
{{- if ne $level "privileged" -}}
{{- fail (printf "the namespace %s enforces the Pod Security level %q, which refuses the agents that configure the machines: run \"kubectl label --overwrite namespace %s %s=privileged\", or set machines.enabled=false" .Release.Namespace $level .Release.Namespace $label) -}}
{{- end -}}
{{- end -}}

{{- /*
Fails an installation on machines that the agent cannot configure, unless the values choose the machines themselves. Without
reportImages, the installer may lack the right to list them, and a refused lookup would end the rendering.
*/ -}}
{{- define "flotilla.checkMachines" -}}
{{- $machines := .Values.machines | default dict -}}
{{- if and .Release.IsInstall (include "flotilla.reportsImages" .) (not (or $machines.enabled $machines.nodeSelector $machines.affinity)) -}}
  {{- range (include "flotilla.lookup" (list . "v1" "Node" "") | fromJson).items -}}
    {{- $info := (.status).nodeInfo | default dict -}}
    {{- $runtime := $info.containerRuntimeVersion | default "containerd:" -}}
    {{- $advice := "" -}}
    {{- if ne ($info.operatingSystem | default "linux") "linux" -}}
    {{- else if $.Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
      {{- $advice = "belongs to OpenShift: set platform=openshift" -}}
    {{- else if not (hasPrefix "containerd:" $runtime) -}}
      {{- $advice = printf "runs %s, but the agent configures only containerd: set machines.enabled=false, and use \"flotilla mirror config\"" $runtime -}}
    {{- else if regexMatch "^(Talos|Bottlerocket)" ($info.osImage | default "") -}}
      {{- $advice = printf "runs %s, which takes mirrors only through its own API: set machines.enabled=false" $info.osImage -}}
    {{- else if contains "-gke." ($info.kubeletVersion | default "") -}}
      {{- $advice = "belongs to GKE, whose containerd reads no hosts.toml by default: set machines.enabled=false, or true if you have set config_path" -}}
    {{- end -}}
    {{- if $advice }}{{ fail (printf "the machine %s %s; see \"Platforms\" in docs/reference/helm-chart.md" .metadata.name $advice) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
