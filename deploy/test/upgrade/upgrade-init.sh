# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The part of upgrade.sh for a mesh of three nodes and a site that run from the release's machine files, with TLS and logins.
# It needs no root, so it unpacks those files itself. "make guides" installs them on machines with systemd.

# unpack_machine NAME FILE: writes the files of a machine file into the machine's folder, and its settings as flags.
unpack_machine() {
  local folder=$work/init/$1 name
  mkdir -p "$folder/data"
  for name in $(jq -r '.files | keys[]' "$2"); do
    (umask 077 && jq -j --arg name "$name" '.files[$name]' "$2" >"$folder/$name")
  done
  [[ ! -e $folder/mesh.secret ]] || mv "$folder/mesh.secret" "$folder/data/"
  jq -r '.settings | to_entries[] | select(.key | endswith("listen") | not) | "--\(.key)=\(.value)"' "$2" >"$folder/flags"
}

# start_machine NAME BINARY: starts the machine's node, or restarts it with its data. Each has a loopback address of its own.
start_machine() {
  local folder=$work/init/$1 host=${machine_host[$1]} flags
  end "init-$1" || die "the machine $1 ended with status $?; $(tail -n 5 "$work/init-$1.log")"
  mapfile -t flags <"$folder/flags"
  if [[ $1 == shop ]]; then
    flags+=(--edge-token-file "$folder/token" --edge-ca "$folder/ca.crt" --advertise "$host")
  else
    flags+=(--tls-cert "$folder/tls.crt" --tls-key "$folder/tls.key" --apply "$folder/initial.yaml")
  fi
  spawn "init-$1" "$2" serve --data "$folder/data" --listen "$host:$init_port" \
    --peer-listen "$host:5001" --gossip-listen "$host:5002" "${flags[@]}"
}

# await_machine NAME
await_machine() {
  local url=https://${machine_host[$1]}:$init_port
  [[ $1 != shop ]] || url=${url/https/http}
  await 60 curl -sf --cacert "$work/init/registry/ca.crt" "$url/readyz?write" ||
    die "the machine $1 is not ready; $(tail -n 5 "$work/init-$1.log")"
}

# as_admin COMMAND...: one of flotilla's commands, with the login that the release has stored.
as_admin() { XDG_CONFIG_HOME=$work/init/home HOME=$work/init/home "$flotilla" "$@"; }

# prepare_shop changes the first password, so that a second use of initial.yaml would show.
prepare_shop() {
  local registry=https://${machine_host[a]}:$init_port
  cd "$work/init/registry" || return
  as_admin login "$registry" --ca ca.crt --username admin --password-stdin <admin.password
  as_admin user passwd --password-stdin <<<'a second password'
  as_admin login "$registry" --ca ca.crt --username admin --password-stdin <<<'a second password'
  as_admin edge add shop --allow 'pos/**' --file shop.flotilla
  as_admin pin add --site shop --repo 'pos/**'
  unpack_machine shop shop.flotilla
  say "the release has written the files of three nodes and a site" >"$work/summary"
}

# release_to_shop TAG: a new image reaches the site, and all machines serve it with the earlier ones.
release_to_shop() {
  local name tag trust=(--cacert "$work/init/registry/ca.crt")
  local url=https://${machine_host[b]}:$init_port/v2/pos/till login=(-u 'admin:a second password')
  local config=$work/init/config.$1 manifest=$work/init/manifest.$1

  say "{\"tag\":\"$1\"}" >"$config"
  say "{\"schemaVersion\":2,\"mediaType\":\"$image.manifest.v1+json\",\"layers\":[],
    \"config\":$(descriptor "$image.config.v1+json" "$(hash "$config")" "$(stat -c %s "$config")")}" >"$manifest"
  send 201 "${trust[@]}" "${login[@]}" --data-binary "@$config" "$url/blobs/uploads/?digest=$(hash "$config")"
  send 201 "${trust[@]}" "${login[@]}" -X PUT --data-binary "@$manifest" -H "Content-Type: $image.manifest.v1+json" "$url/manifests/$1"
  as_admin where "pos/till:$1" --site shop --wait 1m

  for name in a b c shop; do
    url=https://${machine_host[$name]}:$init_port/v2/pos/till
    if [[ $name == shop ]]; then
      url=${url/https/http}
    else
      send 401 "${trust[@]}" -u "admin:$(<"$work/init/registry/admin.password")" "$url/manifests/$1"
    fi

    for tag in "$work"/init/manifest.*; do
      tag=${tag##*.}
      send 200 "${trust[@]}" "${login[@]}" "$url/manifests/$tag"
      cmp "$sent" "$work/init/manifest.$tag"
      send 200 "${trust[@]}" "${login[@]}" "$url/blobs/$(hash "$work/init/config.$tag")"
      cmp "$sent" "$work/init/config.$tag"
    done
  done
  say "three nodes and the site serve all images up to $1, and the first password stays changed" >"$work/summary"
}

# renew_directory: this build renews the certificate in the release's directory, and replaces no secret.
renew_directory() {
  local name
  cd "$work/init/registry" || return
  sha256sum admin.password ca.crt ca.key initial.yaml mesh.secret tls.key >"$work/init/secrets"
  cp tls.crt "$work/init/tls.before"
  "$today" init --renew
  sha256sum -c "$work/init/secrets"
  if cmp tls.crt "$work/init/tls.before"; then return 1; fi

  for name in a b c; do unpack_machine "$name" "$name.flotilla"; done
  say "this build renewed the certificate in the release's directory" >"$work/summary"
}

# restart_machines BINARY NAME...: one after the other.
restart_machines() {
  local name
  for name in "${@:2}"; do
    start_machine "$name" "$1"
    await_machine "$name"
  done
}

# restart_machines_together BINARY NAME...: all stop before the first starts.
restart_machines_together() {
  local name
  for name in "${@:2}"; do end "init-$name"; done
  for name in "${@:2}"; do start_machine "$name" "$1"; done
  for name in "${@:2}"; do await_machine "$name"; done
}

# check_init RESTART: upgrades the centre with restart_machines or restart_machines_together.
check_init() {
  local name init_port network=127.$((RANDOM % 200 + 20)).$((RANDOM % 250)) flotilla=$released
  local -A machine_host=([a]=$network.1 [b]=$network.2 [c]=$network.3 [shop]=$network.4)
  free_port && init_port=$port
  mkdir -p "$work/init/home"
  "$released" init --dir "$work/init/registry" "$network.1:$init_port" "a=$network.1" "b=$network.2" "c=$network.3" >/dev/null

  for name in a b c; do
    unpack_machine "$name" "$work/init/registry/$name.flotilla"
    start_machine "$name" "$released"
  done
  for name in a b c; do await_machine "$name"; done
  try init-prepare prepare_shop
  restart_machines "$released" shop
  try init-released release_to_shop v1

  flotilla=$today
  "$1" "$today" a b c
  try init-centre-upgraded release_to_shop v2

  try init-renew renew_directory
  restart_machines "$today" a b c shop
  try init-site-upgraded release_to_shop v3
  for name in shop a b c; do end "init-$name" || true; done
}
