# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh reads and sets
# The run "shapes" of lab.sh: the same upgrade in images of different shapes must cost about the same. For each shape, a new
# mesh of two zones gets the old image, and the site then pulls the new one. Sourced after lab-deltas.sh.
#
# SHAPES chooses some; each is judged only if its reference has run too.

# Shape; its reference, and by how many times it may exceed that in percent of the new layers; what happens besides; the
# layers of the old image and of the new one. "moved" pushes the new image to another repository, and "deleted" deletes the
# old manifest first.
shapes='
successor  -         -   -       shell,ssl.1              shell,ssl.2
ontop      successor 1.2 -       shell,ssl.1              shell,ssl.1,ssl.2
ontopbig   successor 1.2 -       all.1                    all.1,ssl.2
moved      successor 1.2 moved   shell,ssl.1              shell,ssl.2
movedalone successor 1.2 moved   ssl.1                    ssl.2
deleted    successor 1.2 deleted shell,ssl.1              shell,ssl.2
three      -         -   -       ssl.1,libc.1,servers.1   ssl.2,libc.2,servers.2
squashed   three     1.3 -       ssl.1,libc.1,servers.1   all.2
split      three     1.3 -       all.1                    ssl.2,libc.2,servers.2
newlast    -         -   -       all.1                    newlast
newfirst   newlast   1.1 -       all.1                    newfirst
disk       successor 1.3 -       disk.1                   disk.2
programtar -         -   -       program.1.tar            program.2.tar
program    programtar 1.1 -      program.1                program.2
modeltar   -         -   -       model.1.tar              model.2.tar
model      modeltar  1.1 -       model.1                  model.2
'
shape_files=$pairs/shapes

# A model file: weights that stay, behind a header that grows.
make_model='
import array, random, sys
random.seed(1)
sys.stdout.buffer.write(b"MODL" + b"general.note = fine-tuned;" * int(sys.argv[1]) ** 3)
sys.stdout.buffer.write(array.array("f", (random.gauss(0, 0.02) for _ in range(2_000_000))).tobytes())
'

# shape_tar FOLDER ENTRY...: a tar of the entries, in this order, on standard output.
shape_tar() { tar -C "$1" --sort=name --format=gnu --owner=0 --group=0 --numeric-owner -c "${@:2}"; }

# shape_layer NAME: packs standard input as docker does.
shape_layer() { "$root/bin/packer" docker >"$shape_files.new/$1"; }

# make_shape_files builds the layers, or keeps those from before. Version 1 has Debian's packages as released, and version
# 2 their security updates.
make_shape_files() {
  local release version from part tree=$work/tree out=$shape_files.new
  local -A packages=([ssl]='libssl3 openssl' [libc]=libc6 [servers]='bind9-libs python3.11-minimal')
  [[ ! -d $shape_files ]] || return 0
  # shellcheck source=/dev/null
  release=$(source /etc/os-release && echo "$VERSION_CODENAME")
  need mkfs.ext4 e2fsprogs
  need python3
  rm -rf "$out" && mkdir -p "$out"
  for version in 1 2; do
    from=$([[ $version == 2 ]] || say "$release")
    for part in "${!packages[@]}"; do
      # shellcheck disable=SC2086 # a list
      unpacked "$tree/$part.$version" "$from" p ${packages[$part]}
      # shellcheck disable=SC2086 # a list
      unpacked "$tree/all.$version" "$from" p ${packages[$part]}
      shape_tar "$tree/$part.$version" . | shape_layer "$part.$version"
    done
    shape_tar "$tree/all.$version" . | shape_layer "all.$version"
    mkfs.ext4 -q -b 4096 -d "$tree/ssl.$version" "$tree/disk.$version" 160M >/dev/null
    shape_layer "disk.$version" <"$tree/disk.$version"
    cp "$tree/ssl.$version"/usr/lib/*/libcrypto.so.3 "$out/program.$version"
    python3 -c "$make_model" "$version" >"$out/model.$version"
    for part in program model; do
      cp "$out/$part.$version" "$tree/$part"
      shape_tar "$tree" "$part" >"$out/$part.$version.tar"
    done
  done
  ! cmp -s "$out/ssl.1" "$out/ssl.2" || die "Debian has no update of ${packages[ssl]} at present"
  unpacked "$tree/shell" '' p bash
  shape_tar "$tree/shell" . | shape_layer shell
  mkdir "$tree/all.2/new"
  cp "$out/model.2" "$tree/all.2/new"
  # shellcheck disable=SC2046 # a list
  set -- $(find "$tree/all.2" -mindepth 1 -maxdepth 1 ! -name new -printf './%f\n' | sort)
  shape_tar "$tree/all.2" ./new "$@" | shape_layer newfirst
  shape_tar "$tree/all.2" "$@" ./new | shape_layer newlast
  rm -rf "$tree"
  mv "$out" "$shape_files"
}

# push_shape REPOSITORY TAG LAYER,...
push_shape() {
  local name files=()
  for name in ${3//,/ }; do files+=("$shape_files/$name"); done
  push_layer "$1" "$2" "${files[@]}"
}

shapes() {
  local name reference most event old new repo layer bytes crossed times
  local -A percent=()
  make_shape_files </dev/null
  deltas_of=([h1]=always)
  say $'\n'"| shape | new layers, MB | crossed, bytes | crossed, % | reference | times that | at most | came as, with the old image | |"
  say "| --- | --- | --- | --- | --- | --- | --- | --- | --- |"
  while read -r name reference most event old new <&3; do
    [[ -n $name && " ${SHAPES:-$name} " == *" $name "* ]] || continue
    sites=1,1 repo=app bytes=0 times=-
    lab_up
    nodes_up
    push_shape app v1 "$old"
    pull_layer h1 app v1 >/dev/null
    case $event in
    moved) repo=renamed ;;
    deleted) on h0 curl -sSf -X DELETE "http://127.0.0.1:5000/v2/app/manifests/$(hash "$work/manifest")" ;;
    esac
    push_shape "$repo" v2 "$new"
    for layer in ${new//,/ }; do
      [[ ,$old, == *",$layer,"* ]] || bytes=$((bytes + $(stat -c %s "$shape_files/$layer")))
    done
    crossed=$(zone_bytes h1)
    pull_layer h1 "$repo" v2 >/dev/null || verdict=' pull'
    crossed=$(($(zone_bytes h1) - crossed))
    percent[$name]=$(awk -v a="$crossed" -v b="$bytes" 'BEGIN { printf "%.4g", 100 * a / b }')
    keeps whole "${percent[$name]}" '<=' 102
    if [[ -n ${percent[$reference]:-} ]]; then
      times=$(over "${percent[$name]}" "${percent[$reference]}")
      reaches bytes "$times" '<=' "$most"
    fi
    row "$name" "$(over "$bytes" 1000000)" "$crossed" "${percent[$name]}" "$reference" "$times" "$most" "$(deltas h1)"
    lab_down
  done 3<<<"$shapes"
  deltas_of=()
}
