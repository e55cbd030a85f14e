{{- /* Parts of the StatefulSet. */ -}}

{{- /*
What follows a pod's name in its node's name. Two clusters may have pods of one name, so a release that is installed with join adds
its zone. An upgrade keeps the names.
*/ -}}
{{- define "flotilla.nameSuffix" -}}
{{- $hasZone := .Values.zoneInNames -}}
{{- if not (kindIs "bool" $hasZone) -}}
  {{- $hasZone = and .Values.join .Release.IsInstall -}}
  {{- with (include "flotilla.lookup" (list . "v1" "Service" (include "flotilla.peers" .)) | fromJson).metadata -}}
    {{- $hasZone = hasKey (.annotations | default dict) "flotilla/zone-in-names" -}}
  {{- end -}}
{{- end -}}
{{- if $hasZone }}.{{ .Values.zone }}{{ end -}}
{{- end -}}

{{- /* The names of the nodes that create the mesh. */ -}}
{{- define "flotilla.founders" -}}
{{- $suffix := include "flotilla.nameSuffix" . -}}
{{- $names := list -}}
{{- range $i := until (min .Values.founders .Values.nodes | int) -}}
{{- $names = append $names (printf "%s-%d%s" (include "flotilla.name" $) $i $suffix) -}}
{{- end -}}
{{ join "," $names }}
{{- end -}}

{{- /* A quantity of Kubernetes in bytes. flotilla reads neither its fractions nor its decimal units. */ -}}
{{- define "flotilla.bytes" -}}
{{- $size := toString . -}}
{{- $bytes := regexFind "^[0-9.]+" $size | float64 -}}
{{- range until (get (dict "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (regexFind "[kKMGTPE]" $size) | int) -}}
{{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $size)) -}}
{{- end -}}
{{- if hasSuffix "m" $size }}{{ $bytes = divf $bytes 1000 }}{{ end -}}
{{- printf "%.0f" $bytes -}}
{{- end -}}

{{- /*
The floor of free space. A kubelet lets its images fill the disk until 15 % is free, and then deletes some until 20 % is, so a cache
lasts only with a floor below that. But the kubelet also evicts pods: by default at 15 %, with K3s and RKE2 at 5 %.
*/ -}}
{{- define "flotilla.minFree" -}}
{{- $floor := .Values.persistence.minFree | default "" -}}
{{- if ne $floor "auto" }}{{ $floor }}{{ else if include "flotilla.isRancher" . }}10%{{ else }}16%{{ end -}}
{{- end -}}

{{- /* Fails before an upgrade has changed anything, if the API server would refuse the StatefulSet's new volume size. */ -}}
{{- define "flotilla.checkVolumeSize" -}}
{{- range ((include "flotilla.lookup" (list . "apps/v1" "StatefulSet" (include "flotilla.name" .)) | fromJson).spec).volumeClaimTemplates -}}
{{- $size := .spec.resources.requests.storage -}}
{{- if ne (include "flotilla.bytes" $size) (include "flotilla.bytes" $.Values.persistence.size) -}}
{{- fail (printf "persistence.size: Kubernetes cannot change it from %s. Enlarge the claims, run \"kubectl -n %s delete statefulset %s --cascade=orphan\", and upgrade again; see \"Growing the volumes\" in docs/guides/operate/kubernetes-procedures.md" $size $.Release.Namespace (include "flotilla.name" $)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /*
The value "affinity", plus terms that keep the nodes apart. Availability zones are not a topology spread constraint, because the
scheduler would then ignore all constraints on machines that have no zone label.
*/ -}}
{{- define "flotilla.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- $apart := $affinity.podAntiAffinity | default dict -}}
{{- $nodes := dict "matchLabels" (include "flotilla.selector" . | fromYaml) -}}
{{- $machine := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $nodes -}}
{{- $zone := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" $nodes -}}
{{- $key := "preferredDuringSchedulingIgnoredDuringExecution" -}}
{{- $terms := list (dict "weight" 100 "podAffinityTerm" $machine) (dict "weight" 50 "podAffinityTerm" $zone) -}}
{{- $_ := set $apart $key (concat (get $apart $key | default list) $terms) -}}
{{- if eq (.Values.spread | default "") "required" -}}
{{- $key = "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $_ := set $apart $key (append (get $apart $key | default list) $machine) -}}
{{- end -}}
{{ set $affinity "podAntiAffinity" $apart | toYaml }}
{{- end -}}

{{- /* The value "recover" as ID@ZONE, because only one zone may recover a mesh. The zone is this release's, if all its pods share one. */ -}}
{{- define "flotilla.recoveryRequest" -}}
{{- with .Values.recover -}}
{{- $request := include "flotilla.quote" . | trimAll "\"" -}}
{{- $zone := get ($.Values.env | default dict) "FLOTILLA_ZONE" | default $.Values.zone -}}
{{ $request }}{{ if not (or (contains "@" $request) (kindIs "map" $zone)) }}@{{ $zone }}{{ end }}
{{- end -}}
{{- end -}}

{{- /*
The sources of the volume with a site's files, or "" without any. The token is optional, so that pods start after it was deleted.
*/ -}}
{{- define "flotilla.edgeSources" -}}
{{- $edge := .Values.edge | default dict -}}
{{- if and (not $edge.of) (or $edge.tokenFrom $edge.name $edge.caFrom) -}}
{{- fail "edge.tokenFrom, edge.name and edge.caFrom need edge.of, the centre's URL" -}}
{{- end -}}
{{- range $path, $from := dict "token" $edge.tokenFrom "ca.crt" $edge.caFrom -}}
{{- if $from -}}
{{- $ref := include "flotilla.secretRef" (list $from $path) | fromJson }}
- secret: { name: {{ $ref.name | quote }}, items: [{ key: {{ $ref.key | quote }}, path: {{ $path }} }], optional: {{ eq $path "token" }} }
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* The environment of a node. Server-side apply refuses a name that occurs twice, so the value "env" replaces entries. */ -}}
{{- define "flotilla.nodeEnv" -}}
{{- $suffix := include "flotilla.nameSuffix" . -}}
{{- $longest := printf "%s-%d%s" (include "flotilla.name" .) (sub .Values.nodes 1) $suffix -}}
{{- if gt (len $longest) 63 -}}
{{- fail (printf "the node name %s is longer than 63 characters: choose a shorter zone or fullnameOverride" $longest) -}}
{{- end -}}
{{- $seeds := list (printf "%s:5002" (include "flotilla.peers" .)) (printf "%s-seed:5002" (include "flotilla.name" .)) -}}
{{- $podName := dict "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name")) -}}
{{- $env := dict
  "FLOTILLA_NAME" (empty $suffix | ternary $podName (print "$(POD_NAME)" $suffix))
  "FLOTILLA_ADVERTISE" (dict "valueFrom" (dict "fieldRef" (dict "fieldPath" "status.podIP")))
  "FLOTILLA_FAILURE_DOMAIN" (dict "valueFrom" (dict "fieldRef" (dict "fieldPath" "spec.nodeName")))
  "FLOTILLA_MANAGED" "true"
  "FLOTILLA_DATA" "/data"
  "FLOTILLA_SECRET_FILE" "/etc/flotilla/secret"
  "FLOTILLA_ZONE" .Values.zone
  "FLOTILLA_REPLICAS" .Values.replicas
  "FLOTILLA_JOIN" (concat $seeds .Values.join | join ",")
-}}
{{- $optional := dict
  "FLOTILLA_CAPACITY" .Values.persistence.capacity
  "FLOTILLA_MIN_FREE" (include "flotilla.minFree" .)
  "FLOTILLA_FEATURE_LEVEL" .Values.featureLevel
  "FLOTILLA_OPEN" .Values.open
  "FLOTILLA_REGISTRY_NAME" .Values.name
  "FLOTILLA_RECOVER" (include "flotilla.recoveryRequest" .)
  "FLOTILLA_EDGE_OF" (.Values.edge).of
  "FLOTILLA_EDGE_NAME" (.Values.edge).name
  "FLOTILLA_EDGE_TOKEN_FILE" (and (.Values.edge).tokenFrom "/etc/flotilla/edge/token")
  "FLOTILLA_EDGE_CA" (and (.Values.edge).caFrom "/etc/flotilla/edge/ca.crt")
  "AWS_CA_BUNDLE" (and (.Values.bucket).caConfigMap "/etc/flotilla/bucket/ca.crt")
-}}
{{- range $name, $value := $optional }}{{ if $value }}{{ $_ := set $env $name $value }}{{ end }}{{ end -}}
{{- $own := .Values.env | default dict -}}
{{- if not (or .Values.persistence.capacity (hasKey $own "FLOTILLA_CAPACITY")) -}}
  {{- /* The node decides whether this is its capacity. Only it knows the age of its volume, also under "helm template". */ -}}
  {{- $_ := set $env "FLOTILLA_VOLUME_SIZE" (include "flotilla.bytes" .Values.persistence.size) -}}
{{- end -}}
{{- if not .Values.join -}}
  {{- /* With join, the expected nodes would create a second mesh while the first is unreachable. */ -}}
  {{- $_ := set $env "FLOTILLA_EXPECT" (include "flotilla.founders" .) -}}
{{- end -}}
{{- if (include "flotilla.document" . | fromJson).sections -}}
  {{- $_ := set $env "FLOTILLA_APPLY" "/etc/flotilla/config/flotilla.yaml" -}}
{{- end -}}
{{- if .Values.tls.secretName -}}
  {{- $_ := set $env "FLOTILLA_TLS_CERT" "/etc/flotilla/tls/tls.crt" -}}
  {{- $_ := set $env "FLOTILLA_TLS_KEY" "/etc/flotilla/tls/tls.key" -}}
{{- end -}}
{{- if .Values.ingress.enabled -}}
  {{- /* Clients are sent there for their tokens; a node behind the Ingress cannot tell that they came by https. */ -}}
  {{- $_ := set $env "FLOTILLA_PUBLIC_URL" (printf "%s://%s" (empty .Values.ingress.tlsSecretName | ternary "http" "https") .Values.ingress.host) -}}
  {{- /* Ingress controllers send forwarding headers. The proxy of another URL may not. */ -}}
  {{- if not (hasKey $own "FLOTILLA_PUBLIC_URL") }}{{ $_ := set $env "FLOTILLA_DIRECT_LOGIN" "true" }}{{ end -}}
{{- end -}}
{{- with .Values.monitor.port }}{{ $_ := set $env "FLOTILLA_METRICS_LISTEN" (printf ":%d" (int .)) }}{{ end -}}
{{- /* $(NAME) expands only variables that come earlier. */ -}}
{{- range $group := list (dict "POD_NAME" $podName) $env -}}
{{- range $name, $value := $group }}{{ if not (hasKey $own $name) }}{{ include "flotilla.envEntry" (list $name $value) }}{{ end }}{{ end -}}
{{- end -}}
{{- range $name, $value := $own }}{{ include "flotilla.envEntry" (list $name $value) }}{{ end -}}
{{- end -}}

{{- /* One line of a container's env, from (list NAME VALUE). VALUE is a scalar or {valueFrom: ...}. */ -}}
{{- define "flotilla.envEntry" -}}
{{- $value := index . 1 -}}
{{- if kindIs "map" $value }}
- { name: {{ first . }}, valueFrom: {{ required (printf "env.%s: must be a string, or have the key valueFrom" (first .)) $value.valueFrom | toJson }} }
{{- else }}
- { name: {{ first . }}, value: {{ include "flotilla.quote" $value }} }
{{- end -}}
{{- end -}}
