{{- /*
The configuration document, as JSON: {sections: DOCUMENT, files: {PATH: {name, key}}}. The document refers to each Kubernetes secret
by a PATH beside it, so no password is in the ConfigMap or in Helm's release.

A section replaces what the mesh has. So the chart adds entries only to sections that the values set, and fails where an entry
would need a section that they leave to commands.
*/ -}}
{{- define "flotilla.document" -}}
{{- $sections := dict -}}
{{- $files := dict -}}
{{- range $name := list "accounts" "robots" "upstreams" "syncs" "pins" "sitePins" "quotas" "signers" "require" "retention" "webhooks" "login" "trust" "tokenServer" "teams" "scanning" "settings" -}}
  {{- $value := get $.Values $name -}}
  {{- if or (kindIs "slice" $value) (kindIs "map" $value) }}{{ $_ := set $sections $name (deepCopy $value) }}{{ end -}}
{{- end -}}
{{- if (.Values.bucket).url }}{{ $_ := set $sections "bucket" (include "flotilla.bucketSection" . | fromJson) }}{{ end -}}
{{- if include "flotilla.restoresAll" . -}}
  {{- /* A whole backup needs a mesh without repositories, and the first mirrored image would create one. */ -}}
  {{- $sections = omit $sections "upstreams" "syncs" "pins" -}}
{{- end -}}
{{- if kindIs "map" .Values.policy -}}
  {{- range $name, $value := .Values.policy }}{{ $_ := set $sections $name $value }}{{ end -}}
  {{- include "flotilla.completePolicy" $sections -}}
{{- end -}}
{{- include "flotilla.addOpen" (list . $sections) -}}
{{- with (.Values.admin).passwordFrom -}}
  {{- $admin := dict "name" ($.Values.admin.name | default "admin") "admin" true "passwordFrom" . -}}
  {{- $_ := set $sections "accounts" (prepend ($sections.accounts | default list) $admin) -}}
{{- end -}}
{{- include "flotilla.addMachinesAccess" (list . $sections) -}}
{{- include "flotilla.addScanRules" $sections -}}
{{- include "flotilla.addUpstreamDefaults" (list . $sections) -}}
{{- include "flotilla.checkAccounts" (list . $sections) -}}
{{- include "flotilla.checkAccessIsStated" (list . $sections) -}}

{{- range $upstream := $sections.upstreams -}}
  {{- if eq $upstream.host ($.Values.name | default "") -}}
    {{- fail (printf "name: %s is also an upstream, whose images it would hide" $upstream.host) -}}
  {{- end -}}
  {{- with $upstream.credentialsFrom -}}
    {{- if or $upstream.username $upstream.usernameFrom $upstream.passwordFrom -}}
      {{- fail (printf "upstreams: %s has credentialsFrom, which excludes username, usernameFrom and passwordFrom" $upstream.host) -}}
    {{- end -}}
    {{- $_ := set $upstream "usernameFrom" . -}}
    {{- $_ := set $upstream "passwordFrom" . -}}
    {{- $_ := unset $upstream "credentialsFrom" -}}
  {{- end -}}
{{- end -}}
{{- $defaultKeys := dict
  "passwordFrom" "password" "usernameFrom" "username"
  "clientCertFrom" "tls.crt" "clientKeyFrom" "tls.key" "caFrom" "ca.crt" "urlFrom" "url"
  "rootCertBundleFrom" "tls.crt" "jwksFrom" "jwks.json" "trustedRootFrom" "trusted_root.jsonl"
-}}
{{- range $name := list "accounts" "robots" "upstreams" "signers" "webhooks" "login" "trust" "tokenServer" -}}
  {{- $_ := set $defaultKeys "keysFrom" (eq $name "signers" | ternary "cosign.pub" "jwks.json") -}}
  {{- /* A Flux Receiver reads its secret from the key "token", so both can name the same Kubernetes secret. */ -}}
  {{- $_ := set $defaultKeys "secretFrom" (eq $name "webhooks" | ternary "token" "password") -}}
  {{- $entries := get $sections $name | default list -}}
  {{- if kindIs "map" $entries }}{{ $entries = list $entries }}{{ end -}}
  {{- range $entry := $entries -}}
    {{- range $field, $defaultKey := $defaultKeys -}}
      {{- with get $entry $field -}}
        {{- $ref := include "flotilla.secretRef" (list . $defaultKey) | fromJson -}}
        {{- $path := printf "secrets/%s/%s" $ref.name $ref.key -}}
        {{- $_ := set $files $path $ref -}}
        {{- $_ := set $entry $field (dict "file" $path) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{ dict "sections" $sections "files" $files | toJson }}
{{- end -}}

{{- /* Adds the keys of the access policy that SECTIONS lacks. The nodes keep an omitted key, so a removed value would stay in effect. */ -}}
{{- define "flotilla.completePolicy" -}}
{{- range $name, $empty := dict "rules" list "addUpRules" false "anonymous" (dict "pull" list) "immutable" list "limits" dict -}}
  {{- if not (get $ $name) }}{{ $_ := set $ $name $empty }}{{ end -}}
{{- end -}}
{{- end -}}

{{- /* Adds the value "open" to the settings in SECTIONS, from (list . SECTIONS). */ -}}
{{- define "flotilla.addOpen" -}}
{{- $open := (first .).Values.open -}}
{{- $sections := last . -}}
{{- if kindIs "bool" $open -}}
  {{- $settings := $sections.settings | default dict -}}
  {{- if hasKey $settings "open" }}{{ fail "open and settings.open are the same setting: remove one of them" }}{{ end -}}
  {{- $_ := set $sections "settings" (set $settings "open" $open) -}}
{{- end -}}
{{- end -}}

{{- /* "true" if SECTIONS has an account or another way to log in, else "". */ -}}
{{- define "flotilla.hasLogins" -}}
{{- if or .accounts .robots .login .trust .tokenServer }}true{{ end -}}
{{- end -}}

{{- /* "true" if SECTIONS leaves clients without a login at most the anonymous pulls, else "". */ -}}
{{- define "flotilla.isClosed" -}}
{{- $open := (.settings).open -}}
{{- $refusesOthers := kindIs "bool" $open | ternary (not $open) (.anonymous).pull -}}
{{- if or (include "flotilla.hasLogins" .) $refusesOthers }}true{{ end -}}
{{- end -}}

{{- /*
Fails the installation of a mesh that no client could use, from (list . SECTIONS). An upgrade passes, because its mesh keeps the access
that it has. So do a release that joins a mesh, and one that restores a backup with its accounts.
*/ -}}
{{- define "flotilla.checkAccessIsStated" -}}
{{- $values := (first .).Values -}}
{{- $sections := last . -}}
{{- $isNewMesh := and (first .).Release.IsInstall (not $values.join) (not (include "flotilla.restoresAll" (first .))) -}}
{{- $isInEnv := pick ($values.env | default dict) "FLOTILLA_OPEN" "FLOTILLA_HTPASSWD" "FLOTILLA_TLS_CLIENT_CA" "FLOTILLA_APPLY" -}}
{{- if and $isNewMesh (not (or (include "flotilla.isClosed" $sections) ($sections.settings).open $isInEnv)) -}}
  {{- fail (print "the values do not say who may use the mesh: set admin.passwordFrom to a Kubernetes secret with the key \"password\"; "
    "or, for a mirror or a site, list the repositories that anyone may pull in policy.anonymous.pull; "
    "or set open=true, which lets everyone who reaches the mesh push, pull and delete. "
    "If you add accounts with commands, set open=false") -}}
{{- end -}}
{{- end -}}

{{- /* Adds the robot "machines" and its rule to SECTIONS, from (list . SECTIONS). */ -}}
{{- define "flotilla.addMachinesAccess" -}}
{{- $root := first . -}}
{{- $sections := last . -}}
{{- $isChosen := kindIs "bool" ($root.Values.machines).login -}}
{{- $needsLogin := or $sections.accounts $sections.login $sections.tokenServer (not (dig "open" true ($sections.settings | default dict))) -}}
{{- if include "flotilla.machinesLogin" $root -}}
  {{- if hasKey $sections "robots" -}}
    {{- if and $root.Values.join (not ($root.Values.machines).secretFrom) -}}
      {{- fail "machines.secretFrom is required with join and robots: all releases of a mesh share the robot \"machines\", so they need the same secret" -}}
    {{- end -}}
    {{- if not (or $isChosen (hasKey $sections "rules")) -}}
      {{- fail "the robot \"machines\" needs a rule: set policy ({} is enough), which replaces the mesh's access policy; or set machines.login=true, and let that robot pull with \"flotilla policy apply\"" -}}
    {{- end -}}
    {{- $robot := dict "name" "machines" "secretFrom" (include "flotilla.machinesSecret" $root | fromJson) -}}
    {{- $_ := set $sections "robots" (append $sections.robots $robot) -}}
  {{- end -}}
  {{- if hasKey $sections "rules" -}}
    {{- $isNamed := false -}}
    {{- range $sections.rules }}{{ if has "machines" .who }}{{ $isNamed = true }}{{ end }}{{ end -}}
    {{- if not $isNamed -}}
      {{- /* The first rule that matches decides, and a later one for "*" may not allow pulls. */ -}}
      {{- $rule := dict "who" (list "machines") "repositories" (($root.Values.machines).repositories | default (list "**")) "allow" (list "pull") -}}
      {{- $_ := set $sections "rules" (prepend $sections.rules $rule) -}}
    {{- end -}}
  {{- end -}}
{{- else if and (include "flotilla.machinesEnabled" $root) $needsLogin (not $isChosen) (not ($sections.anonymous).pull) -}}
  {{- fail "with accounts, login, tokenServer or open=false, the machines need a login to pull: set robots ([] is enough) and policy ({} is enough), which replace the mesh's robots and access policy; or set machines.secretFrom, or machines.login=false" -}}
{{- end -}}
{{- end -}}

{{- /*
Adds the rules of the robot that scans to SECTIONS. The result names private images, so the rules for its repository precede all
others, also that of the machines.
*/ -}}
{{- define "flotilla.addScanRules" -}}
{{- if and (.scanning).robot (hasKey . "rules") -}}
  {{- $robot := .scanning.robot -}}
  {{- $results := list (.scanning.repository | default "scans") -}}
  {{- $added := list
    (dict "who" (list $robot) "repositories" $results "allow" (list "pull" "push" "delete" "list"))
    (dict "who" (list "*") "repositories" $results "allow" list) -}}
  {{- $isNamed := false -}}
  {{- range .rules }}{{ if has $robot .who }}{{ $isNamed = true }}{{ end }}{{ end -}}
  {{- if not $isNamed -}}
    {{- $added = append $added (dict "who" (list $robot) "repositories" (list "**") "allow" (list "pull" "list")) -}}
  {{- end -}}
  {{- $_ := set . "rules" (concat $added (.rules | default list)) -}}
{{- end -}}
{{- end -}}

{{- /*
Completes the upstreams in SECTIONS, from (list . SECTIONS). The fields do not depend on the number of nodes, because
all releases of a mesh must have the same document.
*/ -}}
{{- define "flotilla.addUpstreamDefaults" -}}
{{- $root := first . -}}
{{- $denied := include "flotilla.upstreamsDeniedToMachines" . | fromJsonArray -}}
{{- range (last .).upstreams -}}
  {{- /* With one copy, a machine that stays off takes images with it. */ -}}
  {{- if not (hasKey . "cacheCopies") }}{{ $_ := set . "cacheCopies" 2 }}{{ end -}}
  {{- /* expectLogin turns off the warning that machines bypass the mesh. */ -}}
  {{- if and (include "flotilla.machinesLogin" $root) (not (hasKey . "expectLogin")) (not (has .host $denied)) -}}
    {{- $_ := set . "expectLogin" true -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- /* Refuses accounts that the nodes would refuse only after the installation, from (list . SECTIONS). */ -}}
{{- define "flotilla.checkAccounts" -}}
{{- $sections := last . -}}
{{- $all := concat ($sections.accounts | default list) ($sections.robots | default list) -}}
{{- $hasAdmin := not (empty ($sections.login).admins) -}}
{{- $seen := dict -}}
{{- $trusted := list -}}
{{- range $sections.trust }}{{ range .robots }}{{ $trusted = append $trusted .robot }}{{ end }}{{ end -}}
{{- range $sections.robots -}}
  {{- if not (or .secretFrom (has .name $trusted)) -}}
    {{- fail (printf "the robot %s needs secretFrom, or an entry in trust" .name) -}}
  {{- end -}}
{{- end -}}
{{- range $all -}}
  {{- if hasKey $seen .name -}}
    {{- fail (printf "the account %s is declared twice; the chart itself declares admin.name and the robot \"machines\"" .name) -}}
  {{- end -}}
  {{- $_ := set $seen .name true -}}
  {{- if .admin }}{{ $hasAdmin = true }}{{ end -}}
{{- end -}}
{{- if and $sections.accounts (not $hasAdmin) -}}
  {{- fail "accounts has no administrator: set admin.passwordFrom to a Kubernetes secret with the key \"password\"" -}}
{{- end -}}
{{- end -}}
