# shellcheck shell=bash
# shellcheck disable=SC2154 # what lib.sh sets
# How builders compress layers. An upgrade crosses a slow link as the smallest delta only if mesh/recode can make the same bytes
# again. So each builder packs real files here, and its layer is taken apart and made again. Sourced by clients.sh and mirror.sh.

# What mesh/recode says of each builder's layers: family and level of the encoder, and how the text is cut. Programs that use
# Go's own gzip have two, for builds with Go up to 1.26 and later ones. "none" is not covered: such layers cross as
# a larger delta of their tokens if they are gzip, and else whole. docs/design/deltas.md tells users.
declare -A recipes=(
  [docker]='go1.26/6 klauspost/6' # Debian's engine with its own builder. Newer engines build with BuildKit
  [buildkit]=go1.26/6             # checked by "make mirror", as is eStargz
  [containerd]='go1.26/6 klauspost/6'
  [crane]='go1.26/1 klauspost/1'
  [podman]=klauspost/5/1048576
  [buildah]=klauspost/5/1048576
  [skopeo]=klauspost/5/1048576
  [java]=zlib/6   # the gzip of the JDK, which Jib uses
  [bsdtar]=gzip/6 # which Bazel uses
  [zstd]=klauspost-zstd1.15/2/8388608 # podman, buildah and skopeo, if told to
  [chunked]=none  # the same; zstd:chunked has the best level, which needs too much memory and differs between versions
  [libzstd]=none  # the zstd program
  [level9]=none   # podman, buildah and skopeo, if told to; versions of their encoder differ at this level, and so does Go's from 1.27 on
  [estargz]=klauspost/6 # BuildKit, if told to, and if it was built with Go 1.27 or later
)

# samples makes what the builders pack, a few MiB of text and programs: $work/sample.tar, and a build in $work/sample.
samples() {
  mkdir -p "$work/sample/files"
  cp -rL "$(go env GOROOT)/src/net/http" "$(command -v perl)" "$work/sample/files"
  printf 'FROM scratch\nCOPY files /files\n' >"$work/sample/Dockerfile"
  # skopeo 1.9 fails to write zstd:chunked if the padding after the archive's end takes a further write.
  tar -C "$work/sample" --blocking-factor 1 -cf "$work/sample.tar" files
}

# install_builders installs the builders that are not among the clients.
install_builders() {
  need ctr containerd
  need javac default-jdk-headless
  need zstd
  need bsdtar libarchive-tools
}

start_packing_containerd() {
  printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' >"$work/containerd.toml"
  spawn containerd containerd --config "$work/containerd.toml" --root "$work/containerd" --state "$work/containerd-state" --address "$work/containerd.sock"
  await 30 ctr -a "$work/containerd.sock" version
}

# layer_NAME: has the builder pack the sample, and leaves the layer in $work/layer.
layer_docker() {
  DOCKER_BUILDKIT=0 docker build --no-cache -t "${public[1]}/layers/docker:v1" "$work/sample"
  docker push "${public[1]}/layers/docker:v1"
  pushed docker
}

layer_crane() {
  crane append --insecure --oci-empty-base -f "$work/sample.tar" -t "${public[1]}/layers/crane:v1"
  pushed crane
}

# pushed NAME: fetches the layer that a builder has pushed through node 1.
pushed() {
  get "http://${public[2]}/v2/layers/$1/manifests/v1" "$work/manifest"
  get "http://${public[2]}/v2/layers/$1/blobs/$(jq -r '.layers[0].digest' "$work/manifest")" "$work/layer"
}

# The next ones write to a folder: at a registry they would use the layer that another builder has packed of the same text.
layer_podman() {
  podman build --network none -t sample "$work/sample"
  podman push sample "oci:$work/packed:v1"
  only "$work/packed"
}

layer_buildah() {
  local container
  container=$(buildah from scratch)
  buildah copy "$container" "$work/sample/files" /files
  buildah commit --rm "$container" sample
  buildah push sample "oci:$work/packed:v1"
  only "$work/packed"
}

layer_skopeo() {
  [[ -e $work/plain ]] || skopeo copy --src-tls-verify=false --dest-decompress "docker://${public[1]}/layers/crane:v1" "dir:$work/plain"
  skopeo copy "$@" "dir:$work/plain" "oci:$work/packed:v1"
  only "$work/packed"
}

# Of the BuildKit that mirror.sh has started.
layer_buildkit() {
  buildctl --addr "unix://$work/buildkit.sock" build --frontend dockerfile.v0 --local "context=$work/sample" --local "dockerfile=$work/sample" \
    --output "type=oci,dest=$work/packed.tar${1:-}" --progress plain
  mkdir "$work/packed"
  tar -C "$work/packed" -xf "$work/packed.tar"
  only "$work/packed"
}

layer_estargz() { layer_buildkit ,compression=estargz,force-compression=true; }
layer_zstd() { layer_skopeo --dest-compress-format zstd; }
layer_chunked() { layer_skopeo --dest-compress-format zstd:chunked; }
layer_libzstd() { zstd -q "$work/sample.tar" -o "$work/layer"; }
layer_level9() { layer_skopeo --dest-compress-format gzip --dest-compress-level 9; }

# only FOLDER: takes the only layer out of an OCI layout.
only() {
  mv "$1/blobs/sha256/$(jq -r '.manifests[0].digest' "$1/index.json" | cut -d : -f 2)" "$work/manifest"
  mv "$1/blobs/sha256/$(jq -r '.layers[0].digest' "$work/manifest" | cut -d : -f 2)" "$work/layer"
  rm -r "$1"
}

layer_containerd() {
  local snapshots=(ctr -a "$work/containerd.sock" snapshots --snapshotter native)
  cp -r "$work/sample/files" "$("${snapshots[@]}" prepare --mounts sample '' | jq -r '.[0].Source')"
  "${snapshots[@]}" diff sample >"$work/layer"
}

layer_java() {
  say 'class Pack { public static void main(String[] a) throws Exception {
    try (var out = new java.util.zip.GZIPOutputStream(System.out)) { System.in.transferTo(out); } } }' >"$work/Pack.java"
  java "$work/Pack.java" <"$work/sample.tar" >"$work/layer"
}

layer_bsdtar() { bsdtar -C "$work/sample" -czf "$work/layer" files; }

# version NAME: the program that packs, and its version.
version() {
  local program=$1 ask=--version
  case $1 in
    docker) ask="version -f {{.Server.Version}}" ;;
    crane) ask=version ;;
    buildkit | estargz) program=buildkitd ;;
    zstd | chunked | level9) program=skopeo ;;
    libzstd) program=zstd ;;
  esac
  # shellcheck disable=SC2086 # several words
  say "$program $("$program" $ask | grep -oE '[0-9]+\.[0-9][^ ]*' | sed -n 1p)"
}

# packs NAME: the builder's layer must have the recipe that is written above, and be made again with the same digest.
packs() {
  local found want=${recipes[$1]} program
  rm -f "$work/layer"
  "layer_$1"
  program=$(version "$1")
  found=$("$root/bin/packer" recipe "$work/layer") || found=none
  if [[ " $want " == *" $found "* ]]; then
    if [[ $found == none ]]; then found='an encoder that is not covered, as expected'; fi
    say "$program: $found" >"$work/summary"
    return
  fi
  say "$program has packed a layer with the recipe \"$found\". Expected: \"$want\"."
  if [[ $found == none ]]; then
    say "Its layers now cross slow links as a larger delta of their tokens if they are gzip, and else whole. Set [$1]=none in deploy/test/clients/builders.sh, and say so in docs/design/deltas.md."
  elif [[ $want == none ]]; then
    say "Its layers are covered now. Set [$1]=$found in deploy/test/clients/builders.sh, and say so in docs/design/deltas.md."
  else
    say "Its layers are still covered, but no longer the same: older versions of flotilla may not know them. Set [$1]=$found in deploy/test/clients/builders.sh."
  fi
  return 1
}
