#!/usr/bin/env bash
# Unmodified clients push beyond a quota of a mesh of three processes. Each must show the node's message when its manifest is
# refused and when its upload is, must not retry, and must succeed once an image is deleted. Then an image that cosign and
# oras have signed and described is promoted, and verified in its new repository. As root on Debian: missing clients are
# installed, and a Docker engine is started.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

clients=(docker podman crane skopeo)

# Each client makes an image of 6 MiB, and pushes it to a repository.

docker_make() { recipe "$work/docker" && DOCKER_BUILDKIT=0 docker build --no-cache -t made "$work/docker"; }
docker_push() { docker tag made "${public[2]}/$1:v1" && docker push "${public[2]}/$1:v1"; }

podman_make() { recipe "$work/podman" && podman build --network none -t made "$work/podman"; }
podman_push() { podman push --tls-verify=false localhost/made "${public[2]}/$1:v1"; }

crane_make() { layout "$work/crane" 3 2 amd64; }
crane_push() { crane push --insecure "$work/crane" "${public[2]}/$1:v1"; }

skopeo_make() { layout "$work/skopeo" 3 2 amd64; }
skopeo_push() { skopeo copy --dest-tls-verify=false "oci:$work/skopeo:v1" "docker://${public[2]}/$1:v1"; }

refusals() { ask -sf "http://${public[2]}/metrics" | sed -n 's/^flotilla_quota_refusals_total //p'; }

# refused CLIENT REPOSITORY MOST TEXT: the push fails after at most that many refusals, and the client prints the text.
refused() {
  local before
  before=$(refusals)
  if "$1_push" "$2" >"$work/said" 2>&1; then say "the push was accepted" && return 1; fi
  cat "$work/said"
  grep -E "$4" "$work/said" | tail -n 1 >>"$work/summary"
  (($(refusals) - before <= $3)) || { say "$(($(refusals) - before)) requests were refused: the client retries" && return 1; }
}

# exceeds CLIENT: its repositories hold an untagged image of 4 MiB, which was pushed to another node.
exceeds() {
  local client=$1 quota="$1/**" uses="quota exceeded: $1/\*\* uses 4\.0 MiB of" untagged='4\.0 MiB are in untagged images' old
  say "shows" >"$work/summary"
  "${client}_make"
  layout "$work/$client-old" 1 4 amd64
  crane push --insecure "$work/$client-old" "${public[1]}/$client/old:v1"
  old=$(digest 1 "$client/old" v1)
  manage rm --yes "$client/old:v1"

  manage quota set "$quota" 2MiB
  refused "$client" "$client/app" 8 "$uses 2\.0 MiB; $untagged" # four blobs, each perhaps after a mount that fails
  manage quota set "$quota" 8MiB
  refused "$client" "$client/app" 4 "$uses 8\.0 MiB, and this image adds 6\.0 MiB; $untagged" # in up to four formats
  manage quota list | grep -E "^$client/\*\* +4\.0 MiB +8\.0 MiB"

  manage rm --yes "$client/old@$old"
  "${client}_push" "$client/app"
  "${client}_push" "$client/app" # it adds nothing the second time
}

# promotes: the copy is verified after the original is gone.
promotes() {
  local from=${public[1]}/staging/app to=${public[3]}/prod/app index format verify
  mkdir "$work/promotion" && cd "$work/promotion"
  layout image 1 1 amd64 arm64
  skopeo copy --all --preserve-digests --dest-tls-verify=false oci:image:v1 "docker://$from:v1"
  index=$(digest 1 staging/app v1)
  manage quota set 'staging/**' "$(manage space --json staging/app | jq '.repositories[0].bytes')" # exactly full
  cosign generate-key-pair
  for format in true false; do
    cosign sign --yes --recursive --key cosign.key --new-bundle-format="$format" --tlog-upload=false --use-signing-config=false \
      --allow-http-registry "$from@$index"
  done
  say '{"packages":[]}' >sbom.json
  oras attach --plain-http --artifact-type application/spdx+json "$from@$index" sbom.json:application/json

  manage tag staging/app:v1 prod/app:v1 >"$work/summary"
  equal "$(manage space --json prod/app | jq -c '.repositories[0] | [.bytes, .untaggedImages]')" \
    "$(manage space --json staging/app | jq -c '.repositories[0] | [.bytes, 0]')"
  manage rm --yes "staging/app@$index"
  serves "${public[3]}" prod/app image v1
  verify=(cosign verify --key cosign.pub --insecure-ignore-tlog --private-infrastructure --allow-http-registry)
  for format in true false; do
    "${verify[@]}" --new-bundle-format="$format" "$to:v1"
    "${verify[@]}" --new-bundle-format="$format" "$to@$(crane digest --insecure --platform linux/arm64 "$to:v1")"
  done
  oras discover --plain-http --format json "$to:v1" | grep application/spdx+json
}

install_programs() {
  ((EUID == 0)) || die "run as root: the clients build images and the engine is started here"
  need curl
  need jq
  for name in "${clients[@]}" cosign oras; do install "$name" || die "$name does not install"; done
  [[ -n ${FLOTILLA:-} ]] || build_all
}

enter_own_network install_programs
isolate
own_engine || die "the Docker engine does not start"
mesh_start --replicas 3
for name in "${clients[@]}"; do try "$name" exceeds "$name"; done
try promotion promotes
mesh_stop
say "$passed passed, $failed failed"
((failed == 0))
