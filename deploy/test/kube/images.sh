# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, and reads the variables
# The images that the cluster runs. All are made here and served by the upstream; none is downloaded.

architecture=$(dpkg --print-architecture 2>/dev/null || true)

# write_layout FOLDER FILES CONFIG: makes an OCI layout of an image whose one layer is the folder FILES. CONFIG is JSON.
write_layout() {
  local folder=$1 type=application/vnd.oci.image digest size layer
  rm -rf "$folder" && mkdir -p "$folder/blobs/sha256"
  printf '{"imageLayoutVersion":"1.0.0"}' >"$folder/oci-layout"
  tar -C "$2" --numeric-owner -cf "$folder/next" .
  read -r digest size < <(keep "$folder" "$folder/next")
  layer=$(descriptor "$type.layer.v1.tar" "$digest" "$size")
  printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["%s"]}}' "$architecture" "$3" "$digest" >"$folder/next"
  read -r digest size < <(keep "$folder" "$folder/next")
  printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' "$type.manifest.v1+json" \
    "$(descriptor "$type.config.v1+json" "$digest" "$size")" "$layer" >"$folder/next"
  read -r digest size < <(keep "$folder" "$folder/next")
  printf '{"schemaVersion":2,"manifests":[%s]}' "$(descriptor "$type.manifest.v1+json" "$digest" "$size")" >"$folder/index.json"
}

# write_app NAME: makes the layout $work/images/NAME, with a layer that no machine has. Its container prints NAME, and sleeps.
write_app() {
  local files=$work/images/$1.files
  mkdir -p "$files"
  cp "$(find "$tools/debian" -type f -path '*bin/busybox')" "$files/busybox"
  say "$1" >"$files/name"
  say "$SRANDOM" >"$files/random"
  write_layout "$work/images/$1" "$files" '{"User":"65535","Entrypoint":["/busybox","sh","-c","/busybox cat /name; exec /busybox sleep inf"]}'
}

# publish_image LAYOUT REPOSITORY:TAG: pushes an image to the upstream.
publish_image() {
  is_running upstream || boot_upstream
  crane push "$1" "$upstream_ip/$2" >"$work/crane.log" 2>&1 || die "cannot push $2 to the upstream: $(tail -n 3 "$work/crane.log")"
}

# publish_large REPOSITORY:TAG SIZE: pushes a new image of random bytes to the upstream, and keeps it as $work/images/large.
publish_large() {
  mkdir -p "$work/large"
  head -c "$2" /dev/urandom >"$work/large/file"
  write_layout "$work/images/large" "$work/large" '{}'
  publish_image "$work/images/large" "$1"
}

publish_system_images() {
  write_app pause
  publish_image "$work/images/pause" pause:1
  mkdir "$work/images/coredns.files"
  cp "$tools/conda/bin/coredns" "$work/images/coredns.files/"
  write_layout "$work/images/coredns" "$work/images/coredns.files" '{"Entrypoint":["/coredns"]}'
  publish_image "$work/images/coredns" coredns:1
}

# build_image sets $image to the layout of flotilla's image, $image_tag to a tag that changes with it, and $flotilla to its binary.
build_image() {
  local files=$work/image.files
  mkdir "$files"
  if [[ -n ${FLOTILLA:-} ]]; then
    image=$work/image
    cp "$FLOTILLA" "$files/flotilla"
    write_flotilla_image "$image" "$files"
  else
    image=${KUBE_IMAGE:-$root/bin/packages/image}
    [[ -n ${KUBE_IMAGE:-} ]] || make -C "$root" --no-print-directory packages "PACKAGE_PLATFORMS=linux/$architecture"
    write_layer_files "$image" "$files"
  fi
  flotilla=$files/flotilla
  image_tag=build-$(sha256sum <"$flotilla" | cut -c 1-12)
}

# write_flotilla_image LAYOUT FILES: makes an image of the binary FILES/flotilla.
write_flotilla_image() {
  mkdir -p "$2/data" "$2/etc/ssl/certs"
  chown 65532:65532 "$2/data"
  cp /etc/ssl/certs/ca-certificates.crt "$2/etc/ssl/certs/"
  write_layout "$1" "$2" '{"User":"65532:65532","Env":["FLOTILLA_DATA=/data"],"Entrypoint":["/flotilla"],"Cmd":["serve"]}'
}

# build_hasty_image sets $hasty_image to an image of this tree in which retention begins after seconds instead of an hour.
build_hasty_image() {
  hasty_image=$work/hasty
  edit_for_overlay node/internal/retention/service.go 's|return c.LinkAge / 24 }|return 12 * time.Second }|' | jq '{Replace: .}' >"$work/hasty.json"
  go_build "$root" -ldflags='-s -w' -overlay "$work/hasty.json" -o "$work/hasty.files/flotilla" ./cmd/flotilla
  write_flotilla_image "$hasty_image" "$work/hasty.files"
}

# write_layer_files LAYOUT FOLDER: unpacks this platform's layer of an image of "make packages".
write_layer_files() {
  local blobs=$1/blobs digest
  digest=$(jq -r '.manifests[0].digest' "$1/index.json")
  digest=$(jq -r --arg a "$architecture" '.manifests[] | select(.platform.architecture == $a).digest' "$blobs/${digest/://}")
  digest=$(jq -r '.layers[0].digest' "$blobs/${digest/://}")
  tar -C "$2" -xzf "$blobs/${digest/://}"
}

# build_released_image COMMIT: keeps the chart of a release, and the image that its own packager makes, in $kube_dir/COMMIT.
build_released_image() {
  [[ ! -d $kube_dir/$1 ]] || return 0
  git clone -q --no-checkout "$root" "$work/source"
  git -C "$work/source" checkout -q "$1" || die "this clone lacks the commit $1: run \"git fetch --unshallow\" in it"
  CGO_ENABLED=0 GOFLAGS='' go run -C "$work/source/deploy/package" -trimpath . -out "$work/released" -platforms "linux/$architecture"
  mv "$work/source/deploy/helm" "$work/released/helm"
  mv "$work/released" "$kube_dir/$1"
  rm -rf "$work/source"
}
