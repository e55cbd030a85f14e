#!/usr/bin/env bash
# Takes the screenshots in docs/images: Chromium opens the web pages of a real mesh of five nodes in three zones.
# The images have random content, so digests and times differ from run to run.
set -euo pipefail
# shellcheck source=deploy/test/lib.sh
source "$(dirname "$0")/lib.sh"

need chromium
need pngquant
need skopeo
[[ -n ${FLOTILLA:-} ]] || build_all
(cd "$root/.tools" && go build -o "$work/webcheck" ./webcheck)

# Chromium uses node 1, so its pages show a host name. skopeo uses node 2, because that name does not resolve.
printf 'zone: berlin\npublic-url: http://registry.example\n' >"$work/viewer.yaml"
printf 'zone: ship\nweight: 0\nvoter: false\n' >"$work/ship.yaml"
own=([1]=--config="$work/viewer.yaml" [2]=--zone=berlin [3]=--zone=berlin [4]=--zone=lisbon [5]=--config="$work/ship.yaml")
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
manage policy apply -f - <<END
rules:
  - {who: [ci], repositories: ["shop/**", "pos/**"], allow: [pull, push, list]}
END
manage pin add --zone ship --repo 'pos/*'
manage pin add --zone ship --repo 'base/**'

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
await 120 manage pin status || die "the pins are incomplete"

"$work/webcheck" -out "$work" -login "ann:$password" "http://${public[1]}" / /images/pos/till:stable /activity

# publish PAGE NAME: stores the light desktop picture of a page with a reduced palette.
publish() { pngquant --force --strip --nofs --output "$root/docs/images/$2.png" 128 "$work/page$1-1280-light.png"; }
mkdir -p "$root/docs/images"
publish - overview
publish -images-pos-till-stable image
publish -activity activity
say "screenshots: written to docs/images"
