{{- define "flotilla.scanClaim" -}}
{{ .Values.scan.cache.existingClaim | default (printf "%s-scan" (include "flotilla.name" .)) }}
{{- end -}}

{{- /* {name, key} of the secret of the robot that scans, as JSON. */ -}}
{{- define "flotilla.scanSecret" -}}
{{- $robot := required "scan.enabled needs scanning.robot, the robot that scans" (.Values.scanning).robot -}}
{{- $secret := .Values.scan.secretFrom -}}
{{- range .Values.robots }}{{ if eq .name $robot }}{{ $secret = $secret | default .secretFrom }}{{ end }}{{ end -}}
{{- $secret = required (printf "the scan needs the secret of %s: add that robot to robots, or set scan.secretFrom" $robot) $secret -}}
{{ include "flotilla.secretRef" (list $secret "password") }}
{{- end -}}

{{- /* Refuses values that would give the scanner the nodes' user, the mesh's secret, a node's volume or a token of Kubernetes. */ -}}
{{- define "flotilla.checkScanIsolation" -}}
{{- $scan := .Values.scan -}}
{{- $user := $scan.podSecurityContext.runAsUser -}}
{{- if and $user (eq (int $user) (int ((.Values.podSecurityContext).runAsUser | default 65532))) -}}
  {{- fail "scan.podSecurityContext.runAsUser must differ from the nodes' user" -}}
{{- end -}}
{{- $sources := list (include "flotilla.scanSecret" . | fromJson) $scan.env (dict "claimName" $scan.cache.existingClaim) -}}
{{- range $scan.extraVolumes }}{{ $sources = append $sources (omit . "name" "configMap") }}{{ end -}}
{{- $forbidden := printf `"(name|secretName)":"%s"|"claimName":"data-%s-[0-9]+"|"serviceAccountToken"`
  (include "flotilla.secret" . | regexQuoteMeta) (include "flotilla.name" .) -}}
{{- with regexFind $forbidden (toJson $sources) -}}
  {{- fail (printf "scan has %s, but the scanner must not get the mesh's secret, a node's volume or a service account token" .) -}}
{{- end -}}
{{- end -}}

{{- /* Fields of the spec of a pod that mounts the scanner's cache. */ -}}
{{- define "flotilla.scanPodDefaults" -}}
{{- $values := set (omit .Values "podSecurityContext") "podSecurityContext" .Values.scan.podSecurityContext -}}
{{- $defaults := include "flotilla.jobPodDefaults" (dict "Values" $values) -}}
{{- if .Values.scan.watch }}{{ $defaults = set (fromYaml $defaults) "restartPolicy" "Always" | toYaml }}{{ end -}}
{{ $defaults }}
automountServiceAccountToken: false
{{- end -}}

{{- /* The template of the pod that scans. Neither image need have a shell: flotilla copies itself into the scanner's container. */ -}}
{{- define "flotilla.scanPod" -}}
{{- $scan := .Values.scan -}}
{{- $secret := include "flotilla.scanSecret" . | fromJson -}}
{{- $args := list "scan" (print "--scanner=" $scan.scanner) (print "--username=" .Values.scanning.robot) "--password-file=/etc/flotilla/robot/secret" -}}
{{- $args = concat $args (include "flotilla.serverArgs" . | fromYamlArray) -}}
{{- if $scan.watch }}{{ $args = append $args "--watch" }}{{ end -}}
{{- range $scan.repositories }}{{ $args = append $args (print "--repo=" .) }}{{ end -}}
{{- /* The program of Grype's image is /grype. */ -}}
{{- $env := dict "PATH" "/usr/local/bin:/usr/bin:/bin:/" "HOME" "/tmp" "XDG_CACHE_HOME" "/cache" -}}
{{- range $name, $value := $scan.env }}{{ $_ := set $env $name $value }}{{ end -}}
template:
  metadata:
    {{- include "flotilla.jobPodMetadata" (list . "scan") | nindent 4 }}
  spec:
    {{- include "flotilla.scanPodDefaults" . | nindent 4 }}
    terminationGracePeriodSeconds: 90 # to save what is scanned
    initContainers:
      - name: copy-program
        {{- include "flotilla.jobContainerDefaults" . | nindent 8 }}
        args: ["chart", "copy-program", "/opt/flotilla/flotilla"]
        volumeMounts:
          - { name: program, mountPath: /opt/flotilla }
    containers:
      - name: scan
        image: {{ get $scan.images $scan.scanner | required (print "scan.images lacks " $scan.scanner) | quote }}
        terminationMessagePolicy: FallbackToLogsOnError
        {{- include "flotilla.containerSecurity" . | nindent 8 }}
        command: {{ prepend $args "/opt/flotilla/flotilla" | toJson }}
        workingDir: /tmp
        env:
          {{- range $name, $value := $env }}{{ include "flotilla.envEntry" (list $name $value) | trim | nindent 10 }}{{ end }}
        resources: {{ $scan.resources | default dict | toJson }}
        volumeMounts:
          - { name: program, mountPath: /opt/flotilla, readOnly: true }
          - { name: robot, mountPath: /etc/flotilla/robot, readOnly: true }
          - { name: cache, mountPath: /cache }
          - { name: tmp, mountPath: /tmp }
          {{- range $scan.extraVolumeMounts }}
          - {{ toJson . }}
          {{- end }}
    volumes:
      - { name: program, emptyDir: {} }
      - { name: robot, secret: { secretName: {{ quote $secret.name }}, items: [{ key: {{ quote $secret.key }}, path: secret }], defaultMode: 0440 } }
      - { name: cache, persistentVolumeClaim: { claimName: {{ include "flotilla.scanClaim" . | quote }} } }
      - { name: tmp, emptyDir: {} }
      {{- range $scan.extraVolumes }}
      - {{ toJson . }}
      {{- end }}
{{- end -}}

{{- /* The template of a pod that only mounts the scanner's cache. */ -}}
{{- define "flotilla.scanBindPod" -}}
template:
  metadata:
    {{- include "flotilla.jobPodMetadata" (list . "bind") | nindent 4 }}
  spec:
    {{- include "flotilla.scanPodDefaults" . | nindent 4 }}
    containers:
      - name: bind
        {{- include "flotilla.jobContainerDefaults" . | nindent 8 }}
        args: [version]
        volumeMounts:
          - { name: cache, mountPath: /cache }
    volumes:
      - { name: cache, persistentVolumeClaim: { claimName: {{ include "flotilla.scanClaim" . | quote }} } }
{{- end -}}
