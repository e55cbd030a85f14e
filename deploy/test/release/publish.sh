#!/usr/bin/env bash
# Publishes what "make packages" has made of the release TAG, which must be checked out.
#
#   publish.sh registry   pushes the image and the chart, both tagged with the version
#   publish.sh files      creates the release on GitHub with the packages and archives; needs gh and its login
#
# IMAGE_REPOSITORY is by default the one that the chart pulls from, and CHART_REPOSITORY the folder "charts" beside it.
# REGISTRY_USER and REGISTRY_PASSWORD replace Docker's stored logins. PLAIN_HTTP=1 is for a registry without TLS.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

packages=$root/bin/packages
chart=$root/deploy/helm

# check_release refuses a tag that does not name this commit, this chart and these packages.
check_release() {
  local tagged chart_version
  tagged=$(git -C "$root" rev-parse -q --verify "refs/tags/$TAG^{commit}") || die "this clone has no tag $TAG"
  [[ $tagged == "$(git -C "$root" rev-parse HEAD)" ]] || die "$TAG is another commit: check it out"
  [[ -z $(git -C "$chart" status --porcelain .) ]] || die "the chart has changes that are not committed"
  chart_version=$(sed -n 's/^appVersion: //p' "$chart/Chart.yaml")
  [[ ${version%%-*} == "$chart_version" ]] || die "the tag is $TAG, but the source has version $chart_version"
  grep -qsF "flotilla_${version}_" "$packages/SHA256SUMS" || die "bin/packages lacks version $version: run \"make packages\""
  (cd "$packages" && sha256sum --check --quiet SHA256SUMS) || die "bin/packages is damaged: run \"make packages\""
}

# log_in HOST...: stores the credentials for crane and helm in the work folder, which ends with the script.
log_in() {
  local host
  export DOCKER_CONFIG=$work/docker HELM_REGISTRY_CONFIG=$work/docker/config.json
  for host; do
    crane auth login "$host" --username "$REGISTRY_USER" --password-stdin <<<"${REGISTRY_PASSWORD:?is required with REGISTRY_USER}"
  done
}

publish_registry() {
  local image charts crane_flags=() helm_flags=()
  image=${IMAGE_REPOSITORY:-$(sed -n '/^image:/,/^[a-z]/s/^  repository: //p' "$chart/values.yaml")}
  charts=${CHART_REPOSITORY:-${image%/*}/charts}
  if [[ ${PLAIN_HTTP:-} == 1 ]]; then
    crane_flags=(--insecure)
    helm_flags=(--plain-http)
  fi
  install_tool crane
  install_tool helm
  [[ -z ${REGISTRY_USER:-} ]] || log_in "${image%%/*}" "${charts%%/*}"
  helm package "$chart" --version "$version" --app-version "$version" --destination "$work"
  # The image goes first, so that no published chart lacks it.
  crane push "${crane_flags[@]}" "$packages/image" "$image:$version"
  helm push "${helm_flags[@]}" "$work/flotilla-$version.tgz" "oci://$charts"
  say "publish: $image:$version and oci://$charts/flotilla:$version"
}

publish_files() {
  local files flags=(--verify-tag --generate-notes --title "flotilla $version")
  [[ $version != *-* ]] || flags+=(--prerelease)
  cd "$packages"
  mapfile -t files < <(awk '{ print $2 }' SHA256SUMS)
  gh release create "$TAG" "${flags[@]}" "${files[@]}" SHA256SUMS
  say "publish: ${#files[@]} files and their checksums in the release $TAG"
}

[[ ${1:-} =~ ^(registry|files)$ ]] || die "usage: publish.sh registry|files"
[[ ${TAG:-} =~ ^v[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.]+)?$ ]] || die "TAG must name a release, such as v1.2.3 or v1.2.3-rc.1"
version=${TAG#v}
check_release
"publish_$1"
