#!/usr/bin/env bash
# Installs what "make packages" made as users do: the Debian package in a bare Debian, the archive's binary alone, the image
# with podman, and a version by "go install". Each founds a mesh, a second node joins it, and the image of flotilla is pushed
# through one and pulled through the other. It is an optional check, run by hand, as root on Debian: it installs debootstrap
# and podman, and fetches a small Debian from Debian's mirror. The nodes listen in a network namespace that is made here and
# has loopback alone. What a machine cannot do is named, and the end says INCOMPLETE.
# INSTALLS names those to do.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"

made=$root/bin/packages
space=flotilla-$$
one=127.0.0.1 two=127.0.0.2 # the namespace has all of 127.0.0.0/8 to itself
missed=0
podman=(podman run --rm) # as users run it, unless runs_here has to add what this machine needs

# inside COMMAND...: runs it where the nodes are.
inside() { ip netns exec "$space" "$@"; }
ask() { inside curl "$@"; } # as lib.sh asks the nodes

# leave deletes the namespace's name; it is gone with the last process in it.
leave() {
  local status=$?
  ip netns delete "$space" 2>/dev/null || true
  return "$status"
}
trap 'leave || cleanup; cleanup' EXIT

# miss WHAT WHY: names what cannot be done on this machine.
miss() {
  missed=$((missed + 1))
  say "INCOMPLETE $1: $2"
}

# works KIND: two nodes of one installation make a mesh. node_KIND ADDRESS FLAGS... runs one of them.
works() {
  local at flags
  # shellcheck disable=SC2154 # pid is lib.sh's
  trap 'for name in "${!pid[@]}"; do end "$name" || true; done' EXIT # try has a shell of its own, and these are its children
  for at in "$one" "$two"; do
    flags=(--name "node${at##*.}" --listen "$at:5000" --peer-listen "$at:5001" --gossip-listen "$at:5002" --advertise "$at" --stop-delay 0s)
    [[ $at == "$one" ]] || flags+=(--join "$one:5002")
    spawn "$1-$at" "node_$1" "$at" "${flags[@]}"
    await 90 ask -sf "http://$at:5000/readyz?write" || { tail -n 5 "$work/$1-$at.log" && return 1; }
  done
  inside crane push --insecure "$made/image" "$one:5000/flotilla:v1"
  serves "$two:5000" flotilla "$made/image" v1
  equal "$(ask -s "http://$two:5000/flotilla/v1/status" | jq '.members | length')" 2
  say "$2; two nodes, $(held "$made/image" | wc -l) blobs and manifests pushed through one and pulled through the other" >"$work/summary"
}

# alone BINARY FOLDER ADDRESS FLAGS...: runs a binary with nothing around it but a folder for its data.
alone() {
  local binary=$1 folder=$2 at=$3
  shift 3
  [[ $at == "$one" ]] || set -- "$@" --secret-file "$folder/$one/mesh.secret"
  exec ip netns exec "$space" env -i "$binary" serve --data "$folder/$at" "$@"
}

install_archive() {
  mkdir "$work/archive"
  (cd "$made" && sha256sum --quiet -c SHA256SUMS)
  tar -xzf "$made/flotilla_${version}_linux_$arch.tar.gz" -C "$work/archive" --strip-components=1 --wildcards '*/flotilla'
  works archive "$("$work/archive/flotilla" version)"
}
node_archive() { alone "$work/archive/flotilla" "$work/archive" "$@"; }

# install_go tags the commit as a release in a clone, which takes the place of the repository's address. The modules that it
# needs come from those that this machine has already: nothing else can be reached from where the go command runs.
install_go() {
  local module=github.com/flotilla-registry/flotilla release=v${version%%-*} modules
  modules=$(go env GOMODCACHE)/cache/download
  git clone -q --bare "$root" "$work/repository"
  git -C "$work/repository" tag -f "$release" "$(git -C "$root" rev-parse HEAD)"
  (cd "$work" && inside env GOBIN="$work/go" GOMODCACHE="$work/modules" CGO_ENABLED=0 GOFLAGS='-modcacherw -trimpath' \
    GONOPROXY="$module" GOPROXY="file://$modules" GOSUMDB=off GOTOOLCHAIN=local GIT_CONFIG_COUNT=1 \
    GIT_CONFIG_KEY_0="url.file://$work/repository.insteadOf" GIT_CONFIG_VALUE_0="https://$module" \
    go install "$module/cmd/flotilla@$release")
  "$work/go/flotilla" version | grep "^flotilla $release "
  works go "$("$work/go/flotilla" version)"
}
node_go() { alone "$work/go/flotilla" "$work/go" "$@"; }

install_deb() {
  debian=$work/debian
  debootstrap --variant=minbase "$(. /etc/os-release && say "$VERSION_CODENAME")" "$debian"
  cp "$made"/flotilla_*_"$(dpkg --print-architecture)".deb "$debian/flotilla.deb"
  inside chroot "$debian" dpkg -i /flotilla.deb
  [[ ! -e $debian/etc/systemd/system/multi-user.target.wants/flotilla.service ]]
  [[ -f $debian/usr/lib/systemd/system/flotilla-scan.timer && ! -L $debian/etc/systemd/system/timers.target.wants/flotilla-scan.timer ]]
  [[ -f $debian/usr/lib/systemd/system/flotilla-bucket-save.service ]]
  chroot --userspec=flotilla:flotilla "$debian" sh -c 'test -f /etc/flotilla/bucket-save.env && ! test -r /etc/flotilla/bucket-save.env'
  works deb "$(chroot "$debian" flotilla version)"
  # The scanner has a dynamic user, whose IDs begin at 61184.
  chroot --userspec=61184:61184 "$debian" sh -c '! test -x /var/lib/flotilla && ! test -r /var/lib/flotilla/mesh.secret'
  deb_is_site
  say 'FLOTILLA_ZONE=paris' >>"$debian/etc/flotilla/flotilla.env"
  inside chroot "$debian" dpkg -i /flotilla.deb # an upgrade keeps what the administrator set
  grep -qx 'FLOTILLA_ZONE=paris' "$debian/etc/flotilla/flotilla.env"
  inside chroot "$debian" dpkg --purge flotilla
  [[ -s $debian/var/lib/flotilla/mesh.secret && ! -e $debian/usr/bin/flotilla ]]
}

# deb_is_site: a third node follows the mesh of the first two, with the settings that docs/guides/edge/edge-site.md gives for an edge site.
deb_is_site() {
  local site=127.0.0.3 at_centre=(inside chroot "$debian" flotilla)
  "${at_centre[@]}" user add ann --admin --password-stdin <<<'a password of ann'
  "${at_centre[@]}" edge add shop --allow flotilla >"$debian/token"
  "${at_centre[@]}" pin add --site shop --repo flotilla
  chroot "$debian" install -o root -g flotilla -m 0640 /token /etc/flotilla/token
  printf 'FLOTILLA_EDGE_OF=http://%s:5000\nFLOTILLA_EDGE_TOKEN_FILE=/etc/flotilla/token\n' "$one" >>"$debian/etc/flotilla/flotilla.env"
  spawn deb-site node_deb "$site" --data /var/lib/flotilla/site --listen "$site:5000" --peer-listen "$site:5001" \
    --gossip-listen "$site:5002" --advertise "$site" --stop-delay 0s
  "${at_centre[@]}" where flotilla:v1 --site shop --wait 3m
  serves "$site:5000" flotilla "$made/image" v1
}

# node_deb starts the installed program as its unit says: there is no systemd here.
node_deb() {
  local at=$1 command
  shift
  command=$(sed -n 's/^ExecStart=//p' "$debian/usr/lib/systemd/system/flotilla.service")
  [[ $at != "$two" ]] || set -- "$@" --data /var/lib/flotilla/second --secret-file /var/lib/flotilla/mesh.secret
  # shellcheck disable=SC2016 # for the shell in there
  exec ip netns exec "$space" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin FLOTILLA_DATA=/var/lib/flotilla \
    chroot --userspec=flotilla:flotilla "$debian" \
    /bin/sh -c 'cd /var/lib/flotilla; umask 0077; set -a; . /etc/flotilla/flotilla.env; command=$1; shift; exec $command "$@"' sh "$command" "$@"
}

install_image() { works image "${podman[*]}: $("${podman[@]}" --network none "$image" version)"; }
node_image() {
  local at=$1
  shift
  [[ $at == "$one" ]] || set -- "$@" --secret-file "/data/$one/mesh.secret"
  exec "${podman[@]}" --network "ns:/run/netns/$space" -v "$work/image:/data" "$image" serve --data "/data/$at" "$@"
}

# runs_here has podman run the image. In some sandboxes root may not raise limits, as podman does by default, and crun refuses
# the control groups. Lower limits and runc, Docker's runtime, ask no less of the image.
runs_here() {
  "${podman[@]}" --network none "$image" version && return
  podman+=(--ulimit nofile=1024:1024 --ulimit nproc=1024:1024)
  "${podman[@]}" --network none "$image" version && return
  need runc && podman+=(--runtime runc) && "${podman[@]}" --network none "$image" version
}

# prepare KIND: gets what a check needs, and says whether it can be done here.
prepare() {
  case $1 in
    deb) need debootstrap ;;
    image)
      need podman && mkdir -p "$work/image" && chown 65532:65532 "$work/image" &&
        image=$(podman pull -q "oci:$made/image:$version") && runs_here
      ;;
  esac
}

((EUID == 0)) || die "run as root: a Debian is installed, and a network namespace made"
[[ -f $made/SHA256SUMS ]] || die 'run "make packages" first'
isolate
need curl
need jq
need ip iproute2
install_tool crane
if ! { ip netns add "$space" && ip -n "$space" link set lo up; }; then
  say "INCOMPLETE: no network namespace can be made here"
  exit 1
fi
version=$(jq -r '.manifests[0].annotations["org.opencontainers.image.ref.name"]' "$made/image/index.json")
arch=$(go env GOARCH)
for name in ${INSTALLS:-archive go deb image}; do
  if prepare "$name" >"$work/$name.out" 2>&1; then
    try "$name" "install_$name"
  else
    miss "$name" "$(tail -n 1 "$work/$name.out")"
  fi
done
say "packages: $passed passed, $failed failed, $missed could not be done here"
((failed + missed == 0))
