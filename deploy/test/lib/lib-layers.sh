# shellcheck shell=bash disable=SC2154 # what lib.sh sets
# For the checks that push versions of a layer, from the files $work/NAME/layer.VERSION, and count what crosses a link.

# upload NODE REPOSITORY TYPE FILE: pushes a blob, and prints its descriptor.
upload() {
  local digest
  digest=$(hash "$4")
  # curl reads --data-binary into memory, and appends the name of an --upload-file to a URL's path that ends with a slash.
  ask -sSf -o /dev/null -X POST --upload-file "$4" -H 'Content-Type: application/octet-stream' \
    --request-target "/v2/$2/blobs/uploads/?digest=$digest" "http://${public[$1]}"
  descriptor "$3" "$digest" "$(stat -c %s "$4")"
}

# push_version NODE NAME VERSION: pushes an image with that version of the layer.
push_version() {
  local type=application/vnd.oci.image config layer
  printf '{"architecture":"amd64","os":"linux","config":{"Labels":{"version":"%s"}}}' "$3" >"$work/config"
  config=$(upload "$1" "$2" "$type.config.v1+json" "$work/config")
  layer=$(upload "$1" "$2" "$type.layer.v1.tar+gzip" "$work/$2/layer.$3")
  ask -sSf -o /dev/null -X PUT -H "Content-Type: $type.manifest.v1+json" "http://${public[$1]}/v2/$2/manifests/v$3" \
    -d "{\"schemaVersion\":2,\"mediaType\":\"$type.manifest.v1+json\",\"config\":$config,\"layers\":[$layer]}"
}

# sum_metric NODE PATTERN
sum_metric() { ask -sSf "http://${public[$1]}/metrics" | awk -v pattern="^$2" '$0 ~ pattern { n += $NF } END { printf "%.0f", n }'; }
