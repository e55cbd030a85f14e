# shellcheck shell=bash disable=SC2154 # what lib.sh and pairs.sh set
# The layers of large-deltas.sh. They take minutes to make, so all clones share them in the user's cache directory.

large_cache=${XDG_CACHE_HOME:-$HOME/.cache}/flotilla/large-deltas

# The packages of conda-forge in each layer. Each pair was chosen before it was measured. Do not replace one because of its result.
declare -A layer_packages=(
  [jdk/old]='openjdk==21.0.9 maven==3.9.15'
  [jdk/new]='openjdk==21.0.10 maven==3.9.16'
  [pytorch/old]='libtorch=2.13.0=cpu_mkl*_102 pytorch=2.13.0=cpu_mkl_py312*_102 mkl=2026.1.0=*_245'
  [pytorch/new]='libtorch=2.14.1=cpu_mkl*_100 pytorch=2.14.1=cpu_mkl_py313*_100 mkl=2026.1.0=*_245'
  [node/old]='nodejs==26.8.1 icu==78.3 go=1.26.2=h282a287_0'
  [node/new]='nodejs==26.8.2 icu==78.3 go=1.26.3=h282a287_0'
  [maven/old]='maven==3.9.15'
  [maven/new]='maven==3.9.16'
)

# pack_layer PAIR/VERSION: compresses the archive on its input into the cache, as docker does, under a temporary name.
pack_layer() {
  [[ -x $work/packer ]] || go_build "$root" -o "$work/packer" ./deploy/test/packer
  "$work/packer" docker >"$large_cache/$1.part"
}

# pack_packages PAIR/VERSION DATE: as in an image's build, all files get the date of the build, and both versions have the same
# prefix, which conda writes into some files.
pack_packages() {
  local specs
  read -ra specs <<<"${layer_packages[$1]}"
  micromamba create -qy --no-deps -p "$work/prefix" --relocate-prefix /opt/conda -c conda-forge "${specs[@]}" >/dev/null
  tar -C "$work/prefix" --sort=name --format=gnu --owner=0 --group=0 --numeric-owner --hard-dereference --mtime="$2 12:00 UTC" \
    --exclude=./conda-meta -c . | pack_layer "$1"
  rm -rf "$work/prefix"
}

# make_model_pair: like the weights of a model, these 2.3 GB do not compress. The first 1.2 GB differ.
make_model_pair() {
  local folder=$large_cache/model
  [[ ! -e $folder/new.tar.gz ]] || return 0
  mkdir -p "$folder"
  head -c 2300MB /dev/urandom >"$folder/old.tar.gz"
  { head -c 1200MB /dev/urandom && tail -c 1100MB "$folder/old.tar.gz"; } >"$folder/new.part"
  mv "$folder/new.part" "$folder/new.tar.gz"
}

list_small_pairs() { awk 'NF { print $1 }' <<<"$real_releases" | xargs; }

# make_pair PAIR: writes old.tar.gz and new.tar.gz into $large_cache/PAIR, unless they exist.
make_pair() {
  local folder=$large_cache/$1 version
  [[ ! -e $folder/new.tar.gz ]] || return 0
  [[ -n ${layer_packages[$1/old]:-} || " $(list_small_pairs) " == *" $1 "* ]] || die "unknown pair $1"
  command -v micromamba >/dev/null || die "install micromamba"
  mkdir -p "$folder"
  if [[ -n ${layer_packages[$1/old]:-} ]]; then
    pack_packages "$1/old" 2026-01-01
    pack_packages "$1/new" 2026-02-01
  else
    pair "$1"
    pack_layer "$1/old" <"$pairs/$1.1.tar"
    pack_layer "$1/new" <"$pairs/$1.2.tar"
  fi
  for version in old new; do mv "$folder/$version.part" "$folder/$version.tar.gz"; done
}
