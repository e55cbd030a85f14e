# shellcheck shell=bash disable=SC2154 # kube.sh sources this after lib.sh
# Flux's source-controller and kustomize-controller, built from their Go modules, and the manifests that these modules contain.

flux_controllers=(source_controller kustomize_controller)

# build_flux_controller NAME: builds the controller that versions.env names, once per version, and keeps its manifests beside it.
# "go install" refuses these modules, because they replace others. One replacement is a folder that the module's archive lacks.
build_flux_controller() {
  local program source=$work/source.$1 module=${!1}
  program=$(tool "$1")
  [[ ! -x $program ]] || return 0

  cp -r --no-preserve=mode "$(go mod download -C / -json "$module" | jq -r .Dir)" "$source"
  go mod edit -C "$source" -dropreplace "${module%@*}/api"
  # The controllers compile much faster without inlining, and no check measures their speed.
  go_build "$source" -mod=mod -buildvcs=false -gcflags='all=-dwarf=false -l' -gcflags=std= -ldflags='-s -w' -o controller .

  mkdir -p "${program%/*}"
  cp -r "$source/config" "${program%/*}/"
  store_program "$source/controller" "$program"
}
