#!/usr/bin/env bash
# Takes the screenshots in docs/images: Chromium opens the web pages of a real mesh of five nodes in three zones.
# The image whose page is shown is flotilla's own, from "make packages" or PACKAGES, signed by cosign with an SBOM. The other images
# only fill the lists, and have random content. COSIGN names a cosign 3 to use instead of the one in versions.env.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

packages=${PACKAGES:-$root/bin/packages}
[[ -d $packages/image ]] || die "$packages has no image: run \"make packages\""

install_programs() {
  for name in chromium pngquant skopeo jq; do need "$name"; done
  [[ -n ${COSIGN:-} ]] || install cosign || die "cosign does not install"
  [[ -n ${FLOTILLA:-} ]] || build_all
  export WEBCHECK=$work/webcheck
  go_build "$root/.tools" -o "$WEBCHECK" ./webcheck
}

enter_own_network install_programs
isolate

# Chromium uses node 1, so its pages show a host name. skopeo uses node 2, because that name does not resolve.
printf 'zone: berlin\npublic-url: http://registry.example\n' >"$work/viewer.yaml"
printf 'zone: office\nweight: 0\nvoter: false\n' >"$work/office.yaml"
own=([1]=--config="$work/viewer.yaml" [2]=--zone=berlin [3]=--zone=berlin [4]=--zone=lisbon [5]=--config="$work/office.yaml")
mesh_start --replicas 3
for i in 4 5; do # mesh_start expects every node to vote, and these two do not
  free_port && public[i]=127.0.0.1:$port
  free_port && peer[i]=127.0.0.1:$port
  free_port && gossip[i]=127.0.0.1:$port
  node_start "$i"
  node_ready "$i"
done

password='an example password'
manage user add ann --admin --password-stdin <<<"$password"
manage user add ci --password-stdin <<<"$password"
cd "$work"
"${COSIGN:-cosign}" generate-key-pair --output-key-prefix release 2>/dev/null
manage apply -f - <<END
rules:
  - {who: [ci], repositories: ["shop/**", "pos/**", "tools/**"], allow: [pull, push, list]}
signers:
  - {name: release, keys: $(jq -Rs . release.pub)}
require:
  - {repositories: ["tools/**"], tags: [stable], signedBy: release}
END
manage pin add --zone office --repo 'tools/*'
manage pin add --zone office --repo 'pos/*'
manage pin add --zone office --repo 'base/**'

# push ACCOUNT REFERENCE LAYERS MIB ARCHITECTURE...: pushes a new image.
push() {
  rm -rf "$work/image"
  layout "$work/image" "${@:3}"
  skopeo copy --quiet --all --dest-tls-verify=false --dest-creds "$1:$password" "oci:$work/image:v1" "docker://${public[2]}/$2"
}
push ann base/debian:13 1 28 amd64 arm64
push ci shop/web:3.1.0 3 4 amd64
push ci shop/api:1.4.2 2 9 amd64 arm64
push ci pos/till:stable 2 6 amd64 arm64
push ci pos/till:stable 2 7 amd64 arm64

# write_sbom prints the modules of the package's program, as CycloneDX.
write_sbom() {
  dpkg-deb -x "$packages"/flotilla_*_amd64.deb package
  go version -m package/usr/bin/flotilla | jq -Rn '{bomFormat: "CycloneDX", specVersion: "1.5", version: 1, components: [inputs | split("\t")
    | select(.[1] == "dep") | {type: "library", name: .[2], version: .[3], purl: "pkg:golang/\(.[2])@\(.[3])"}]}'
}

# run_cosign VERB FLAGS...: signs or attests $image.
run_cosign() {
  "${COSIGN:-cosign}" "$@" --yes --key release.key --tlog-upload=false --use-signing-config=false --allow-http-registry \
    --registry-username ci --registry-password "$password" "${public[2]}/$image"
}

skopeo copy --quiet --all --dest-tls-verify=false --dest-creds "ci:$password" --digestfile digest "oci:$packages/image" \
  "docker://${public[2]}/tools/flotilla:candidate"
image=tools/flotilla@$(<digest)
write_sbom >sbom.json
run_cosign sign
run_cosign attest --type cyclonedx --predicate sbom.json
FLOTILLA_SERVER=http://ci:${password// /%20}@${public[2]} "$flotilla" tag "$image" stable
await 120 manage pin status || die "the pins are incomplete"

"$WEBCHECK" -out "$work" -login "ann:$password" "http://${public[1]}" / /images/tools/flotilla:stable /activity

# publish PAGE NAME: stores the light desktop picture of a page with a reduced palette.
publish() { pngquant --force --strip --nofs --output "$root/docs/images/$2.png" 128 "$work/page$1-1280-light.png"; }
mkdir -p "$root/docs/images"
publish - overview
publish -images-tools-flotilla-stable image
publish -activity activity
say "screenshots: written to docs/images"
