# shellcheck shell=bash
# shellcheck disable=SC2154 # what lib.sh and web.sh set
# What BuildKit, cosign, oras and helm push, on the pages and in flotilla inspect. Sourced by web.sh, with a mesh that has
# no accounts yet.

at=$work/artifacts
mkdir -p "$at"/{build,chart/templates,pulled}
app=platform-engineering/payments/checkout-service
commit=3f9a1c07be5d42e8a6b0c9d1f2e3a4b5c6d7e8f9
# Markup, a terminal's escape sequences in 7 and 8 bits, and a bidirectional override.
hostile=$'<img src=x onerror=alert(1)> \e]0;title\a\e[2J \xc2\x9b31m \xe2\x80\xaegnp.exe'
shown='<img src=x onerror=alert(1)> \x1b]0;title\a\x1b[2J \u009b31m \u202egnp.exe'

# quietly COMMAND...: runs a client in $at, and shows what it said only if it fails.
quietly() { (cd "$at" && "$@") >"$work/client.out" 2>&1 || die "$*: $(tail -n 20 "$work/client.out")"; }

say "web: BuildKit, cosign, oras and helm push"
cat >"$at/build/Dockerfile" <<'END'
FROM scratch
COPY server /usr/local/bin/server
ENV PORT=8080
COPY settings.yaml /etc/checkout/
LABEL org.opencontainers.image.source=https://git.example/payments/checkout-service
LABEL com.example.platform-engineering.compliance.data-classification.reviewed-by=security
EXPOSE 8080
USER 65532
ENTRYPOINT ["/usr/local/bin/server", "--greeting", "good day"]
END
head -c 2M /dev/urandom >"$at/build/server"
say 'currency: EUR' >"$at/build/settings.yaml"
spawn buildkitd "$(tool buildkitd)" --addr "unix://$work/buildkit.sock" --root "$work/buildkit" --containerd-worker=false --oci-worker-snapshotter native
buildctl() { "$(tool buildctl)" --addr "unix://$work/buildkit.sock" "$@"; }
await 60 buildctl debug workers || die "BuildKit does not start: $(tail -n 5 "$work/buildkitd.log")"
# build TAG OCI_ARTIFACT FLAGS...: BuildKit writes attestations as artifacts or in its older form.
build() {
  quietly buildctl build --frontend dockerfile.v0 --local context=build --local dockerfile=build --opt "label:note=$hostile" --opt "label:version=$1" \
    --output "type=image,name=${public[1]}/$app:$1,push=true,oci-mediatypes=true,oci-artifact=$2" "${@:3}"
}
both=(--opt 'platform=linux/amd64,linux/arm64' --opt attest:provenance=mode=max)
build 1.9.0 false "${both[@]}" --export-cache "type=registry,ref=${public[1]}/$app:cache-index,mode=max,image-manifest=false"
build 1.10.0 true "${both[@]}" --export-cache "type=registry,ref=${public[1]}/$app:cache,mode=max,image-manifest=true"
build "$commit" false
end buildkitd || true # it calls a signal to stop an error

head -c 1300000 /dev/urandom | base64 -w 100 | jq -Rn --arg note "$hostile" '{spdxVersion: "SPDX-2.3", name: $note, packages: [inputs]}' >"$at/sbom.spdx.json"
jq '.packages = []' "$at/sbom.spdx.json" >"$at/small.spdx.json"
printf '<html><script>alert(3)</script>%s</html>\n' "$hostile" >"$at/report.html"
old=${public[1]}/$app@$(digest 1 "$app" 1.9.0) new=${public[1]}/$app@$(digest 1 "$app" 1.10.0)
key=(--yes --key cosign.key --tlog-upload=false --use-signing-config=false --allow-http-registry)
quietly cosign generate-key-pair
quietly cosign sign "${key[@]}" --new-bundle-format=false "$old"
quietly cosign attest "${key[@]}" --new-bundle-format=false --type spdxjson --predicate small.spdx.json "$old"
quietly cosign sign "${key[@]}" "$new"
quietly cosign attest "${key[@]}" --type spdxjson --predicate small.spdx.json "$new"
quietly cosign attest "${key[@]}" --type spdxjson --predicate small.spdx.json "${public[1]}/$app@$(digest 1 "$app" "$commit")"
quietly oras attach --plain-http --artifact-type application/spdx+json "$new" sbom.spdx.json:application/spdx+json
quietly oras attach --plain-http --artifact-type application/vnd.example.report "$new" report.html:text/html

printf 'apiVersion: v2\nname: checkout\nversion: 0.1.0+build.7\ndescription: The checkout service\n' >"$at/chart/Chart.yaml"
quietly helm package chart
quietly helm push --plain-http checkout-0.1.0+build.7.tgz "oci://${public[1]}/charts"
head -c 1M /dev/urandom >"$at/weights.gguf"
quietly oras push --plain-http --artifact-type application/vnd.cncf.model.manifest.v1+json "${public[1]}/models/fraud:v3" \
  weights.gguf:application/vnd.cncf.model.weight.v1.raw
quietly oras push --plain-http --artifact-type application/vnd.example.data "${public[1]}/data/rates:v1" small.spdx.json:application/json

say "web: flotilla inspect and the lists tell the same"
# is IMAGE FILTER WANT: the filter's result for the JSON of flotilla inspect.
is() { equal "$(manage inspect "$1" --json | jq -r "$2")" "$3" || die "flotilla inspect $1: $2"; }
attached='[.attachments[] | "\(.kind)/\(.form)"] | sort | join(" ")'
is "$app:1.9.0" "$attached" 'provenance/index provenance/index sbom/tag signature/tag'
is "$app:1.10.0" "$attached" 'other/referrer provenance/index provenance/index sbom/referrer sbom/referrer signature/referrer'
is "$app:$commit" '[.signed, .attachments[].kind, .config.platform] | join(" ")' "false sbom linux/$(go env GOARCH)"
is "$app:1.10.0" '.config.labels.note' "$hostile"
for tag in cache cache-index; do is "$app:$tag" '"\(.kind) \(.size > 2097152)"' 'build-cache true'; done
is models/fraud:v3 .kind model
equal "$(manage tags "$app" --sort name | awk 'NR > 1 { printf "%s=%s ", $1, $7 }')" "1.9.0=attached 1.10.0=attached $commit=- cache=- cache-index=- "

# The commands that are printed work.
for image in charts/checkout:0.1.0_build.7 "charts/checkout@$(digest 1 charts/checkout 0.1.0_build.7)" data/rates:v1 \
  "$app:sha256-${old##*@sha256:}.sig"; do
  quietly bash -c "cd pulled && $(manage inspect "$image" --json | jq -r .pullCommand)"
done
cmp "$at/checkout-0.1.0+build.7.tgz" "$at"/pulled/checkout-0.1.0?build.7.tgz
cmp "$at"/{,pulled/}small.spdx.json
manage inspect "$app:1.10.0" --download "$(hash "$at/sbom.spdx.json" | cut -c 1-19)" | cmp - "$at/sbom.spdx.json"

for flags in '' --json "--download $(hash "$at/report.html")"; do
  script -qec "$flotilla inspect --server ${public[1]} $app:1.10.0 $flags" /dev/null >"$at/terminal" </dev/null
  grep -q 'gnp.exe' "$at/terminal" || die "flotilla inspect $flags lacks the text: $(<"$at/terminal")"
  ! LC_ALL=C grep -qP '\x1b|\x07|\xc2\x9b|\xe2\x80\xae' "$at/terminal" || die "flotilla inspect $flags sends control characters to a terminal"
done
manage inspect "$app:1.10.0" >"$pictures/artifacts/inspect.txt"

say "web: the artifacts on the pages"
check artifacts -- <<END
open /
see $app:1.10.0
miss sha256-
type Find an image, or paste a reference=$(manage inspect charts/checkout:0.1.0_build.7 --json | jq -r .pullCommand)
press Find
see Helm chart
see The checkout service
open /images/platform-engineering
see Repositories that match
press $app
see Build cache
see This list does not verify it
miss .sig
press List their tags too
see .sig
press Sort by Size
see largest first
press 1.9.0
see signed, not verified
see cosign tag
see for linux/arm64: https://slsa.dev/provenance
type Find an image, or paste a reference=$(digest 1 "$app" 1.10.0 | cut -c 1-19)
press Find
see Tagged 1.10.0
see $shown
see /usr/local/bin/server --greeting "good day"
see COPY settings.yaml /etc/checkout/
see 1.8 MiB
press View report.html
see <script>alert(3)</script>
END
check artifacts -- / '/images?sort=size' "/images/$app"{,'?all=1',:1.9.0,:1.10.0,:cache} /images/charts/checkout:0.1.0_build.7 \
  /images/models/fraud:v3 /activity
