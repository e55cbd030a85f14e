# shellcheck shell=bash
# shellcheck disable=SC2154 # what lib.sh sets
# Layers of two versions of an image, as people upgrade them, made on the spot. Sourced by lab.sh.
#
# What is not built here comes from Debian: its release has the older packages, and its security archive those that replaced
# some of them since. Nothing is installed.

pairs=$cache/pairs

# closure PACKAGE...: what apt would install for them on a system without any.
closure() {
  apt-get install -s -o Dir::State::status=/dev/null --no-install-recommends "$@" | awk '$1 == "Inst" { print $2 }' | sort -u
}

# unpacked FOLDER RELEASE TAR_FLAG PACKAGE...: what is in the packages as a release has them, or as they are now where that
# is "". With the flag -m files get the time of this moment, as they do where an image's build installs them.
unpacked() {
  local folder=$1 release=${2:+/$2} flag=$3 debs=$pairs/debs${2:+-$2} package
  shift 3
  mkdir -p "$folder" "$debs"
  (
    cd "$debs" || exit
    for package; do [[ -n $(find . -name "${package}_*.deb") ]] || echo "$package$release"; done | xargs -r apt-get download -qq
  )
  for package; do dpkg-deb --fsys-tarfile "$debs/$package"_*.deb | tar -x"$flag" -C "$folder" --keep-directory-symlink; done
}

# tarred FOLDER FILE: as builders order it.
tarred() { tar -C "$1" --sort=name --format=gnu --owner=0 --group=0 --numeric-owner -cf "$2" . && rm -rf "$1"; }

# pair_debian, pair_python, pair_node and pair_flotilla make $pairs/NAME.1.tar and $pairs/NAME.2.tar.

# Debian as debootstrap makes it smallest, with curl and a bare Python, and its security updates.
pair_debian() {
  local packages
  # shellcheck disable=SC2046 # a list
  mapfile -t packages < <(closure apt ca-certificates curl openssl python3-minimal usr-is-merged \
    $(apt-cache dumpavail | awk '/^Package:/ { name = $2 } /^Priority: required/ { print name }' | sort -u))
  unpacked "$work/1" "$release" p "${packages[@]}"
  unpacked "$work/2" '' p "${packages[@]}"
}

# The libraries of a web application in Python, of which some are upgraded; all are installed anew and compiled.
pair_python() {
  local packages version
  mapfile -t packages < <(closure python3-django python3-requests python3-sqlalchemy python3-celery python3-boto3 python3-jinja2 \
    python3-pil python3-aiohttp python3-psycopg2 python3-cryptography | grep ^python3-)
  for version in 1 2; do
    unpacked "$work/$version" "$([[ $version == 2 ]] || say "$release")" m "${packages[@]}"
    python3 -m compileall -q "$work/$version/usr/lib/python3" >/dev/null || true # some files are for other versions of Python
  done
}

# The modules of an application in JavaScript, of which some are upgraded; all are installed anew.
pair_node() {
  local packages
  mapfile -t packages < <(closure npm webpack eslint | grep ^node-)
  unpacked "$work/1" "$release" m "${packages[@]}"
  unpacked "$work/2" '' m "${packages[@]}"
}

# This program at its first release and 101 commits later. PAIR_COMMITS names two others; the bound of lab-deltas.sh is for
# versions about so far apart.
pair_flotilla() {
  local commit version=0
  for commit in ${PAIR_COMMITS:-8d3898f 82de7ae}; do
    mkdir "$work/$((++version))"
    build_commit "$commit" "$work/$version/flotilla" -ldflags='-s -w'
  done
}

# pair NAME: makes the layers of a pair, or keeps those from before.
pair() {
  local release version
  # shellcheck source=/dev/null
  release=$(source /etc/os-release && echo "$VERSION_CODENAME")
  [[ ! -e $pairs/$1.2.tar ]] || return 0
  mkdir -p "$pairs"
  "pair_$1"
  for version in 1 2; do tarred "$work/$version" "$pairs/$1.$version.tar.new" && mv "$pairs/$1.$version.tar.new" "$pairs/$1.$version.tar"; done
}
