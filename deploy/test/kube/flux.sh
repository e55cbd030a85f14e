# shellcheck shell=bash disable=SC2154,SC2034 # kube.sh sources this after lib.sh, and cluster.sh reads the variables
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

# install_flux publishes the controllers' images at the upstream, as ghcr.io/fluxcd/NAME, and applies their manifests.
install_flux() {
  local name program module
  for name in "${flux_controllers[@]}"; do
    program=$(tool "$name") module=${!name}
    mkdir -p "$work/flux/$name.files"
    cp "$program" "$work/flux/$name.files/controller"
    cp -r "${program%/*}/config" "$work/flux/$name"
    write_layout "$work/images/$name" "$work/flux/$name.files" '{"User":"65534:65534","Entrypoint":["/controller"]}'
    publish_image "$work/images/$name" "fluxcd/${name/_/-}:${module##*@}"
  done

  cat >"$work/flux/kustomization.yaml" <<END
namespace: flux-system
labels: [{pairs: {test: flux}}]
resources: [$(printf '%s, ' {source,kustomize}_controller/{crd,rbac,manager})]
images: [$(printf '{name: fluxcd/%s-controller, newName: ghcr.io/fluxcd/%s-controller}, ' source source kustomize kustomize)]
END
  kubectl create namespace flux-system
  kubectl label namespace flux-system test=case
  namespace=flux-system kubectl apply --server-side -k "$work/flux"
  namespace=flux-system kubectl wait --for=condition=Available deployments --all "--timeout=${timeout}s"
}

# remove_flux first stops the controllers and removes their finalizers, which would keep the namespace forever.
remove_flux() {
  local object namespace=flux-system
  kubectl delete deployments --all --cascade=foreground >/dev/null
  for object in $(kubectl get ocirepositories,kustomizations -o name 2>/dev/null || true); do
    kubectl patch "$object" --type merge -p '{"metadata": {"finalizers": null}}' >/dev/null
  done
  kubectl delete crds,clusterroles,clusterrolebindings -l test=flux >/dev/null
}
