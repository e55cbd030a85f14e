# shellcheck shell=bash
# What the checks share: a work folder, processes that end with the script, a mesh of three real
# processes on loopback, and a look at the bytes that a node serves. Sourced under "bash -euo pipefail".

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)
# shellcheck disable=SC2034 # read by the scripts that source this file
cache=$root/.cache
# CHECK_CACHE holds the tools and the released builds of all clones. It is exported because isolate changes HOME.
export CHECK_CACHE=${CHECK_CACHE:-${XDG_CACHE_HOME:-${HOME:-$root}/.cache}/flotilla-checks}
work=$(mktemp -d "${TMPDIR:-/tmp}/flotilla-check.XXXXXX")
flotilla=${FLOTILLA:-$root/bin/flotilla} # FLOTILLA names a binary to check instead of this tree
export FLOTILLA_STOP_DELAY=0              # no load balancer waits for a node to leave
export FLOTILLA_OPEN=true                 # clients come through proxies and from other namespaces; checks of the default unset it
declare -A pid=()                         # processes of ours that run, by name
nodes=(1 2 3)
# shellcheck disable=SC2034 # read by the scripts that source this file
releases=(8d3898f 7bb9745 8788809 b197194 d33b5de 156cf77 a3c29e2 30795c2 96bbd00 3abf1ae3) # the released commits, oldest first
every=()    # flags of every node
own=()      # one more flag of a node, by its number
scheme=http # of the nodes' public ports
asking=()   # curl's flags for them: whom to trust, who asks
# shellcheck source=deploy/test/versions.env
source "$root/deploy/test/versions.env"

say() { printf '%s\n' "$*"; }
die() {
  printf 'error: %s\n' "$*" >&2
  exit 1
}

# cleanup ends what runs, by pid, and removes the work folder; KEEP=1 leaves it, with every log, to look at.
cleanup() {
  local status=$? name
  trap - EXIT
  for name in "${!pid[@]}"; do end "$name" || true; done
  if [[ -n ${KEEP:-} ]]; then
    say "kept: $work" >&2
  else
    # dockerd may leave its data folder mounted on itself.
    awk -v at="$work/" 'index($2, at) == 1 { print $2 }' /proc/mounts | sort -r | xargs -r umount || true
    rm -rf --one-file-system "$work" || say "left behind: $work" >&2
  fi
  exit "$status"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# spawn NAME COMMAND...: runs a process that cleanup ends; what it says goes to $work/NAME.log.
spawn() {
  local name=$1
  shift
  "$@" >>"$work/$name.log" 2>&1 </dev/null &
  pid[$name]=$!
}

# end NAME [SIGNAL]: sends the signal and waits for the process, which has 30 s before it is killed.
end() {
  local p=${pid[$1]:-} status=0
  [[ -n $p ]] || return 0
  unset "pid[$1]"
  {
    kill -s "${2:-TERM}" "$p" || true
    timeout 30 tail --pid="$p" -s 0.05 -f /dev/null || kill -s KILL "$p" || true
    is_exit_lost "$p" || wait "$p" || status=$?
  } 2>/dev/null # bash has its own words about killed jobs
  return "$status"
}

# is_exit_lost PID: the process is gone, but bash lists its job as running. In a long script, bash 5.2 can lose an exit in
# this way, and wait then never returns.
is_exit_lost() {
  ! kill -0 "$1" && grep -qx "$1" <<<"$(jobs -rp)"
}

# await SECONDS COMMAND...: repeats a command until it succeeds; fails at the deadline.
await() {
  local deadline=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || return 1
    sleep 0.1
  done
}

# store_program FILE DESTINATION: moves a program into CHECK_CACHE so that a concurrent check never sees a part of it.
store_program() {
  local partial
  mkdir -p "${2%/*}" || return
  partial=$(mktemp "$2.XXXXXX") || return
  mv "$1" "$partial" || return
  mv "$partial" "$2"
}

# install_tool NAME: builds the program that versions.env names, once per version, and puts it first in PATH.
install_tool() {
  local program gcflags=-dwarf=false
  program=$(tool "$1")
  if [[ ! -x $program ]]; then
    # These large clients compile much faster without inlining, and no check measures their speed.
    [[ $1 != cosign && $1 != helm ]] || gcflags+=' -l'
    # The standard library keeps its default flags, with which it is already compiled.
    GOBIN=$work/installed CGO_ENABLED=0 GOFLAGS=-buildvcs=false \
      go install -C / -trimpath -gcflags="all=$gcflags" -gcflags=std= -ldflags='-s -w' "${!1}" || return
    store_program "$work/installed/$1" "$program" || return
  fi
  PATH=${program%/*}:$PATH
}

# tool NAME: where install_tool puts a program.
tool() { say "$CHECK_CACHE/tools/${!1//[\/@]/_}/$1"; }

# build_alone NAME: builds the program that versions.env names in a module of our own. "go install" refuses a module that excludes
# versions of others, as BuildKit's does.
build_alone() {
  local module=$work/module.$1 go=(env CGO_ENABLED=0 GOFLAGS=-buildvcs=false go -C "$work/module.$1")
  [[ ! -x $(tool "$1") ]] || return 0
  mkdir "$module"
  "${go[@]}" mod init alone && "${go[@]}" get "${!1}" && "${go[@]}" build -trimpath -ldflags='-s -w' -o "$(tool "$1")" "${!1%@*}"
}

# go_build MODULE ARGUMENTS...: "go build" in that folder. The build cache shares compiled packages only between builds and
# tests that agree on cgo and -trimpath.
go_build() { GOGC=400 CGO_ENABLED=0 go build -C "$1" -trimpath "${@:2}"; }

# build_all builds flotilla, and the programs for these checks, from this tree.
build_all() {
  go_build "$root" -buildvcs=auto -o bin/ ./cmd/... ./deploy/test/{balancer,packer,puller,upstreams}
}

require_commit() {
  git -C "$root" cat-file -e "$1^{commit}" 2>/dev/null || die "this clone lacks the commit $1: run \"git fetch --unshallow\" in it"
}

# export_commit COMMIT FOLDER: writes the files of a commit into a new folder.
export_commit() {
  require_commit "$1"
  mkdir "$2"
  git -C "$root" archive "$1" | tar -x -C "$2"
}

# build_commit COMMIT FILE [FLAGS...]: builds the flotilla of a commit, once for each toolchain and set of flags. The flags go
# to "go build".
build_commit() {
  local commit variant program
  require_commit "$1"
  commit=$(git -C "$root" rev-parse "$1^{commit}")
  variant=$(say "$(go -C "$root" env GOVERSION GOOS GOARCH GOAMD64 GOEXPERIMENT)" "${@:3}" | sha256sum)
  program=$CHECK_CACHE/commits/$commit-${variant:0:12}
  if [[ ! -x $program ]]; then
    export_commit "$commit" "$work/source"
    go_build "$work/source" -buildvcs=false "${@:3}" -o "$work/source/flotilla" ./cmd/flotilla || return
    store_program "$work/source/flotilla" "$program"
    rm -rf "$work/source"
  fi
  mkdir -p "$(dirname "$2")"
  cp "$program" "$2"
}

# edit_for_overlay FILE SED-SCRIPT: writes an edited copy of a source file, and prints its entry for go's -overlay.
edit_for_overlay() {
  local copy=$work/overlay.${1//\//.}
  sed "$2" "$root/$1" >"$copy"
  ! cmp -s "$root/$1" "$copy" || die "$1 lacks the line that this check changes with $2"
  printf '{"%s":"%s"}\n' "$root/$1" "$copy"
}

# build_balanced builds what a check of a balanced mesh runs.
build_balanced() {
  if [[ -z ${FLOTILLA:-} ]]; then build_all; else go_build "$root" -o bin/ ./deploy/test/balancer; fi
}

# free_port sets $port to the next port that nobody answers at, below the range that the system hands out itself.
next_port=$((20000 + RANDOM % 10000))
free_port() {
  while port=$((next_port++)) && (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done
}

# mesh_start FLAGS...: starts $nodes with empty folders. The first founds the mesh, with the flags; the others join it.
# shellcheck disable=SC2120 # the flags are optional
mesh_start() {
  mesh_launch "$@"
  await_voters
}

# mesh_launch FLAGS...: like mesh_start, but does not wait until all nodes vote.
mesh_launch() {
  local i
  founder=("$@")
  for i in "${nodes[@]}"; do
    free_port && public[i]=127.0.0.1:$port
    free_port && peer[i]=127.0.0.1:$port
    free_port && gossip[i]=127.0.0.1:$port
  done
  for i in "${nodes[@]}"; do
    node_start "$i"
    node_ready "$i"
  done
}

# await_voters: a mesh takes writes as soon as its first node is ready; the checks begin when it can also lose any node.
await_voters() {
  local i
  for i in "${nodes[@]}"; do
    await 30 voters "$i" || die "node $i does not see ${#nodes[@]} voters; $(tail -n 5 "$work/node$i.log")"
  done
}

# ask ARGUMENTS...: curl, as the check asks the nodes.
ask() { curl "${asking[@]}" "$@"; }

# voters I: node I takes writes and sees as many voters as there are nodes.
voters() {
  ask -sf "$scheme://${public[$1]}/readyz?write" >/dev/null || return
  (($(ask -sf "$scheme://${public[$1]}/flotilla/v1/status" | grep -oE '"role":"(leader|voter)"' | wc -l) == ${#nodes[@]}))
}

# node_start I: starts node I with the flags it always has.
node_start() {
  local i=$1 first=${nodes[0]} flags=("${founder[@]}")
  ((i == first)) || flags=(--join "${gossip[first]}" --secret-file "$work/data/$first/mesh.secret")
  spawn "node$i" "$flotilla" serve --name "node$i" --data "$work/data/$i" --listen "${public[i]}" \
    --peer-listen "${peer[i]}" --gossip-listen "${gossip[i]}" --advertise 127.0.0.1 "${every[@]}" "${flags[@]}" ${own[i]:+"${own[i]}"}
}

# node_ready I: waits until the node serves.
node_ready() {
  await 30 ask -sf "$scheme://${public[$1]}/readyz" || die "node $1 is not ready; $(tail -n 5 "$work/node$1.log")"
}

mesh_stop() {
  local i
  for i in "${nodes[@]}"; do end "node$i" || die "node $i ended with status $?; $(tail -n 5 "$work/node$i.log")"; done
  rm -rf "$work/data"
}

# balance ADDRESS FLAGS...: starts the balancer before the mesh.
balance() {
  local listen=$1
  shift
  spawn balancer "$root/bin/balancer" -listen "$listen" -backends "$(IFS=, && echo "${public[*]}")" "$@"
}

# manage COMMAND...: one of flotilla's commands, with the mesh's secret, sent to node 1.
manage() { FLOTILLA_SERVER=$scheme://${public[1]} FLOTILLA_SECRET_FILE=$work/data/1/mesh.secret "$flotilla" "$@"; }

# get URL FILE: fetches a whole answer. 503 means "ask again", as it does to every client, for at most 15 s.
get() {
  local code deadline=$((SECONDS + 15))
  while :; do
    code=$(ask -sS --max-time 60 -o "$2" -w '%{http_code}' -H "Accept: $accept" "$1") || return
    [[ $code == 503 && $SECONDS -lt $deadline ]] || break
    sleep 0.1
  done
  [[ $code == 200 ]] || { say "GET $1: $code $(head -c 300 "$2")" >&2 && return 1; }
}
accept='application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json'
accept+=', application/vnd.docker.distribution.manifest.v2+json, application/vnd.docker.distribution.manifest.list.v2+json, */*'

# hash FILE [ALGORITHM]: the file's digest in the registry's notation.
hash() { printf '%s:%s\n' "${2:-sha256}" "$("${2:-sha256}sum" <"$1" | cut -d ' ' -f 1)"; }

# walk HOST REPOSITORY REFERENCE: fetches a manifest and all below it from one node, hashes every byte it got, and lists
# the digests. A reference by digest must get the bytes that it names.
walk() {
  local body children blobs digest found
  body=$(mktemp "$work/walk.XXXXXX")
  get "$scheme://$1/v2/$2/manifests/$3" "$body" || return
  found=$(hash "$body") || return
  [[ $3 != sha256:* || $3 == "$found" ]] || { say "$1: manifest $3 has bytes of $found" >&2 && return 1; }
  say "manifest $found"
  children=$(jq -r '.manifests[]?.digest' "$body") || return
  blobs=$(jq -r '.config.digest // empty, .layers[]?.digest' "$body" | sort -u) || return
  for digest in $children; do walk "$1" "$2" "$digest" || return; done
  for digest in $blobs; do
    get "$scheme://$1/v2/$2/blobs/$digest" "$body" || return
    found=$(hash "$body") || return
    [[ $found == "$digest" ]] || { say "$1: blob $digest has bytes of $found" >&2 && return 1; }
    say "blob $digest"
  done
  rm -f "$body"
}

# need COMMAND [PACKAGE]: installs a command that is missing from Debian's package of that name, as root.
need() {
  ! command -v "$1" >/dev/null || return 0
  [[ -n ${updated:-} ]] || apt-get update -qq || return
  updated=yes
  DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "${2:-$1}" >/dev/null
}

# faults_tools installs what breaks networks and processes, where that can be done; the program says what it lacks.
faults_tools() {
  local command
  ((EUID == 0)) || return 0
  for command in ip/iproute2 tc/iproute2 nft/nftables strace mkfs.ext4/e2fsprogs nsenter/util-linux losetup/mount; do
    need "${command%/*}" "${command#*/}" || say "cannot install ${command%/*}" >&2
  done
}

# layer FILE MIB: writes a layer that no registry has seen, and prints the digests of its archive as stored and as unpacked.
layer() {
  local name
  name=$(mktemp -u content.XXXXXX)
  head -c "$(($2 << 20))" /dev/urandom >"$work/$name"
  tar -C "$work" -cf "$1.tar" "$name"
  gzip -1 -n <"$1.tar" >"$1"
  printf '%s %s\n' "$(hash "$1")" "$(hash "$1.tar")"
  rm -f "$work/$name" "$1.tar"
}

# keep FOLDER FILE: moves a file into the blobs of an OCI layout, then prints its digest and size.
keep() {
  local digest size
  digest=$(hash "$2")
  size=$(stat -c %s "$2")
  mv "$2" "$1/blobs/sha256/${digest#sha256:}"
  say "$digest $size"
}

# layout FOLDER LAYERS MIB ARCHITECTURE...: makes an OCI layout of fresh content, tagged v1; of one architecture an image,
# of several an index of images.
layout() {
  local folder=$1 count=$2 size=$3 arch i stored unpacked digest bytes layers ids platforms=() type=application/vnd.oci.image
  shift 3
  mkdir -p "$folder/blobs/sha256"
  printf '{"imageLayoutVersion":"1.0.0"}' >"$folder/oci-layout"
  for arch; do
    layers='' ids=''
    for ((i = 0; i < count; i++)); do
      read -r stored unpacked < <(layer "$folder/next" "$size")
      read -r digest bytes < <(keep "$folder" "$folder/next")
      [[ $digest == "$stored" ]] || return
      layers+=,$(descriptor "$type.layer.v1.tar+gzip" "$digest" "$bytes")
      ids+=,\"$unpacked\"
    done
    printf '{"architecture":"%s","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":[%s]}}' "$arch" "${ids#,}" >"$folder/next"
    read -r digest bytes < <(keep "$folder" "$folder/next")
    printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' "$type.manifest.v1+json" \
      "$(descriptor "$type.config.v1+json" "$digest" "$bytes")" "${layers#,}" >"$folder/next"
    read -r digest bytes < <(keep "$folder" "$folder/next")
    platforms+=("$(descriptor "$type.manifest.v1+json" "$digest" "$bytes" '"platform":{"os":"linux","architecture":"'"$arch"'"}')")
  done
  if (($# > 1)); then
    printf '{"schemaVersion":2,"mediaType":"%s","manifests":[%s]}' "$type.index.v1+json" "$(IFS=, && echo "${platforms[*]}")" >"$folder/next"
    read -r digest bytes < <(keep "$folder" "$folder/next")
    type+=.index.v1+json
  else
    type+=.manifest.v1+json
  fi
  printf '{"schemaVersion":2,"manifests":[%s]}' \
    "$(descriptor "$type" "$digest" "$bytes" '"annotations":{"org.opencontainers.image.ref.name":"v1"}')" >"$folder/index.json"
}

# push_new IMAGE MIB ARCHITECTURE...: pushes to node 1 an image with one new layer for each architecture. If the mesh has
# accounts, set push_as to NAME:PASSWORD.
push_new() {
  local folder
  folder=$(mktemp -d "$work/image.XXXXXX")
  layout "$folder" 1 "${@:2}"
  skopeo copy --quiet --all --dest-tls-verify=false ${push_as:+"--dest-creds=$push_as"} "oci:$folder:v1" "docker://${public[1]}/$1"
}

# held FOLDER: the digests in an OCI layout.
held() { (cd "$1/blobs/sha256" && sha256sum -- * | awk '$1 != $2 { exit 1 } { print "sha256:" $1 }' | sort); }

# serves HOST REPOSITORY FOLDER REFERENCE...: the node serves below the references what the OCI layout holds, bit by bit,
# no more and no less.
serves() {
  local host=$1 repo=$2 folder=$3 reference
  shift 3
  for reference; do walk "$host" "$repo" "$reference" || return; done | cut -d ' ' -f 2 | sort -u >"$work/served" || return
  held "$folder" | diff - "$work/served"
}

# descriptor TYPE DIGEST SIZE [MORE]
descriptor() { printf '{"mediaType":"%s","digest":"%s","size":%s%s}' "$1" "$2" "$3" "${4:+,$4}"; }

# authority NAME: makes $work/NAME.crt, which signs others, and its key.
authority() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj "/CN=$1" \
    -keyout "$work/$1.key" -out "$work/$1.crt" 2>"$work/openssl.log"
}

# certificate AUTHORITY NAME USAGE [SAN]: makes $work/NAME.crt with that common name, signed by the authority, and its key.
certificate() {
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$2" -keyout "$work/$2.key" 2>"$work/openssl.log" |
    openssl x509 -req -CA "$work/$1.crt" -CAkey "$work/$1.key" -CAcreateserial -days 2 -out "$work/$2.crt" 2>>"$work/openssl.log" \
      -extfile <(printf 'basicConstraints=critical,CA:FALSE\nextendedKeyUsage=%s\n%s' "$3" "${4:+subjectAltName=$4}")
}

# print_block PAGE LANGUAGE [NUMBER]: prints the first block of that language in a page, or a later one.
print_block() {
  awk -v language="$2" -v wanted="${3:-1}" '/^```/ { is_wanted = $0 == "```" language && ++seen == wanted; next } is_wanted' "$root/$1"
}

proxy_example() { print_block docs/guides/operate/proxies.md "$@"; }

# write_blocks PAGE FOLDER: writes each shell block of a page into a new folder, as a file named after its line in the page.
write_blocks() {
  mkdir "$2"
  awk -v folder="$2" '
    /^ *```/ { file = $1 == "```sh" ? sprintf("%s/%04d", folder, NR + 1) : ""; column = index($0, "`"); next }
    file { print substr($0, column) >file }' "$root/$1"
}

# nginx_config NAME: makes the http section on the input into the configuration of one process that writes only in $work.
nginx_config() {
  local kind
  printf 'daemon off;\nmaster_process off;\npid %s.pid;\nevents {}\nhttp {\naccess_log off;\n' "$work/$1"
  for kind in client_body proxy fastcgi uwsgi scgi; do say "${kind}_temp_path $work/$1.$kind;"; done
  cat
  say "}"
}

# isolate has the clients neither read nor write the user's own settings, credentials and images; Go keeps its caches.
isolate() {
  GOPATH=$(go env GOPATH) GOCACHE=$(go env GOCACHE)
  export GOPATH GOCACHE
  export HOME=$work/home XDG_RUNTIME_DIR=$work/run COSIGN_PASSWORD='' CONTAINERS_STORAGE_CONF=$work/storage.conf
  unset XDG_CONFIG_HOME XDG_CACHE_HOME XDG_DATA_HOME DOCKER_CONFIG REGISTRY_AUTH_FILE
  mkdir -p "$HOME" "$XDG_RUNTIME_DIR"
  printf '[storage]\ndriver = "vfs"\ngraphroot = "%s"\nrunroot = "%s"\n' "$work/images" "$work/run" >"$CONTAINERS_STORAGE_CONF"
}

# enter_own_network SETUP [ARGUMENT...]: calls the function SETUP, which may download, and then runs the script again with the
# arguments in a network that has only loopback. It returns only in that second run, which has the variables that SETUP exported.
# If with_own_mounts is set, that run may also mount.
enter_own_network() {
  local flags=(--net ${with_own_mounts:+--mount})
  if [[ ${OWN_NETWORK_OF:-} == "$0" ]]; then
    ip link set lo up
    return
  fi
  need ip iproute2
  "$1"
  ((EUID == 0)) || flags+=(--map-root-user)
  OWN_NETWORK_OF=$0 unshare "${flags[@]}" "$0" "${@:2}"
  exit
}

# install CLIENT: installs one that is missing.
install() {
  case $1 in
    docker) need dockerd docker.io && need docker docker.io ;;
    podman | buildah | skopeo) need "$1" ;;
    *) install_tool "$1" ;;
  esac
}

old_registry=$CHECK_CACHE/tools/docker-registry # Debian's distribution 2.8

# unpack_old_registry takes the program out of Debian's package, whose installation would start a service.
unpack_old_registry() {
  [[ ! -x $old_registry ]] || return 0
  apt-get update -qq
  (cd "$work" && apt-get download -qq docker-registry && dpkg-deb -x docker-registry_*.deb package)
  mkdir -p "$CHECK_CACHE/tools"
  mv "$work/package/usr/bin/docker-registry" "$old_registry"
}

# engine finds a Docker engine, or starts one of our own.
engine() { docker info >/dev/null 2>&1 || own_engine; }

# own_engine starts a Docker engine that leaves the machine's network alone.
own_engine() {
  local driver
  export DOCKER_HOST=unix://$work/docker.sock
  for driver in overlay2 vfs; do
    spawn dockerd dockerd --host "$DOCKER_HOST" --data-root "$work/docker-data" --exec-root "$work/docker-exec" \
      --pidfile "$work/docker.pid" --storage-driver "$driver" --iptables=false --ip6tables=false --bridge=none
    ! await 30 docker info || return 0
    end dockerd || true
  done
  tail -n 20 "$work/dockerd.log"
  return 1
}

# recipe FOLDER: a build of three layers that needs neither a base image nor a network.
recipe() {
  local i
  mkdir "$1"
  say FROM scratch >"$1/Dockerfile"
  for i in 1 2 3; do
    head -c 2M /dev/urandom >"$1/file$i"
    say "COPY file$i /file$i" >>"$1/Dockerfile"
  done
}

# compare NODE REPOSITORY REFERENCE...: every node must serve the same digests below the references, each with the bytes
# that it names. Prints the line that says what went where.
compare() {
  local via=$1 repo=$2 reference node
  shift 2
  for node in "${nodes[@]}"; do
    for reference; do walk "${public[node]}" "$repo" "$reference"; done | sort -u >"$work/held.$node"
  done
  cmp "$work/held.1" "$work/held.2"
  cmp "$work/held.1" "$work/held.3"
  say "pushed $(count blob), $(count manifest); pulled via node $via equal" >"$work/summary"
}

# count KIND: how many of them the walk of node 1 found.
count() {
  local n
  n=$(grep -c "^$1 " "$work/held.1")
  if ((n == 1)); then say "1 $1"; else say "$n $1s"; fi
}

# digest NODE REPOSITORY REFERENCE: the digest of the manifest bytes that a node serves.
digest() {
  get "$scheme://${public[$1]}/v2/$2/manifests/$3" "$work/manifest"
  hash "$work/manifest"
}

equal() { [[ $1 == "$2" ]] || { say "got $1, want $2" && return 1; }; }

# judge_limit VALUE OPERATOR LIMIT [TOLERANCE]: prints "met" if the comparison holds, and "near" if it misses by at most that
# share of the limit. Otherwise, and for a value that is no number, it prints "MISSED" and fails.
judge_limit() {
  [[ $1 =~ ^-?[0-9]*\.?[0-9]+(e[-+]?[0-9]+)?$ ]] || { say MISSED && return 1; }
  awk -v value="$1" -v limit="$3" -v tolerance="${4:-0}" 'BEGIN {
    if (value '"$2"' limit) print "met"
    else if (tolerance > 0 && value >= limit * (1 - tolerance) && value <= limit * (1 + tolerance)) print "near"
    else { print "MISSED"; exit 1 }
  }'
}

# judge_goal VALUE OPERATOR GOAL: judges a figure of time, CPU or size, which differs between runs and machines.
judge_goal() { judge_limit "$@" 0.15; }

# try NAME COMMAND...: runs a check and prints its line, which ends in what the check wrote to $work/summary; what it said
# is shown only when it failed.
passed=0 failed=0
try() {
  local name=$1 status
  shift
  set +e # a subshell whose status is tested at once would not stop at its first error
  (set -e && "$@") >>"$work/$name.out" 2>&1 </dev/null
  status=$?
  set -e
  if ((status == 0)); then
    passed=$((passed + 1))
    say "ok $name: $(<"$work/summary")"
  else
    fail "$name" "does not do what it should"
  fi
}

# fail NAME WHY: prints the line of a check that failed, and the end of what it said.
fail() {
  failed=$((failed + 1))
  say "FAIL $1: $2"
  tail -n 30 "$work/$1.out" | sed 's/^/  /'
}
