# shellcheck shell=bash disable=SC2154,SC2034 # sourced by lab.sh, whose variables it shares
# The run "lazy" of lab.sh, which plays only when it is named: stargz-snapshotter's FUSE file system mounts an eStargz layer of
# 192 MiB through each place of lab-downloads.sh, and some files are compared with their originals. The whole layer would need
# 80 s on the link, and the snapshotter waits 30 s for a mount.

lazy_tree=$work/lazy-tree
lazy_files=(small.{700,767,000} large.1 small.{010..760..50}) # a large file has two chunks
lazy_first_file_goal=2                                        # seconds from the start of the mount

# make_lazy_layer writes the shared layer, and sets $lazy_digest and $lazy_toc_digest.
make_lazy_layer() {
  mkdir "$lazy_tree"
  head -c 48M /dev/urandom | split -d -a 1 -b 6M - "$lazy_tree/large."
  head -c 144M /dev/urandom | split -d -a 3 -b 192K - "$lazy_tree/small."
  tar -C "$lazy_tree" --sort=name -cf "$work/lazy.tar" .
  lazy_toc_digest=$("$root/bin/estargz" -level 1 "$work/lazy.tar" "$shared_layer")
  lazy_digest=$(hash "$shared_layer")
  rm "$work/lazy.tar"
}

# read_lazily SERVER-HOST REPOSITORY: the seconds until h1 has read the first file and the last, and the MiB that crossed.
# "ip netns exec" gives the reader a mount namespace of its own, so the mount ends with it.
read_lazily() {
  local before times server
  before=$(wire "$lab-core" to1) server=$(address "$1"):5000
  # containerd fetches the manifest before it calls a snapshotter.
  on h1 curl -sSf --max-time 30 -o /dev/null -H "Accept: $accept" "http://$server/v2/$2/manifests/v1" || return
  times=$(on h1 timeout 180 "$root/bin/lazyreader" read "$server/$2:v1" "$lazy_digest" "$lazy_toc_digest" "$work/data/reader-$1" \
    "$lazy_tree" "${lazy_files[@]}") || return
  say "$times $((($(wire "$lab-core" to1) - before) >> 20))"
}

# measure_lazy_place PLACE: the figures of read_lazily through the place, then straight from its source.
measure_lazy_place() {
  local straight through
  start_source "$1"
  await_other_labs
  straight=$(read_lazily h0 app)
  start_place "$1"
  through=$(read_lazily h1 "$place_repo")
  say "$through $straight"
}

# lazy_measure [RUN...]
lazy_measure() {
  local place places labs=() figures verdict=''
  [[ " $* " == *" lazy "* ]] || return 0
  [[ -c /dev/fuse ]] || die "INCOMPLETE: nothing was read: this machine has no FUSE"
  go_build "$root/.tools/lazyreader" -o "$root/bin/" . ./estargz
  unpack_old_registry
  make_lazy_layer
  read -ra places <<<"${LAB_CASES:-zone site mirror}"
  for place in "${places[@]}"; do labs+=("lazy.$place:measure_lazy_place:$place:$flotilla"); done
  run_labs "${labs[@]}"
  say $'\n'"| eStargz through | first file s | ${#lazy_files[@]} files s | crossed MiB | from the source: first s | all s | MiB | |"
  say "| --- | --- | --- | --- | --- | --- | --- | --- |"
  for place in "${places[@]}"; do
    figures=(failed - - - - -)
    [[ -e $work/lazy.$place.failed ]] || read -ra figures <"$work/lazy.$place.figures"
    reaches first-file "${figures[0]}" '<=' "$lazy_first_file_goal"
    row "$place" "${figures[@]}"
  done
}
