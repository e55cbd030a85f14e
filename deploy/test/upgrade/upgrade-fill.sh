# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# Fills a mesh with all that the release can hold. $level is the feature level of the release.

# images: one of each kind that the release takes.
images() {
  local one two large config layer name
  large=',"annotations":{"note":"'$(head -c 300000 /dev/zero | tr '\0' x)'"}' # too much for an entry of the Raft log
  config=$(blob 1 team/docker "$docker.container.image.v1+json")
  layer=$(blob 2 team/docker "$docker.image.rootfs.diff.tar.gzip")
  one=$(manifest 3 team/docker v1 "$docker.distribution.manifest.v2+json" "\"config\":$config,\"layers\":[$layer]")
  manifest 1 team/docker list "$docker.distribution.manifest.list.v2+json" "\"manifests\":[$one]"

  one=$(push 1 team/index -)
  two=$(push 2 team/index arm64)
  manifest 3 team/index v1 "$image.index.v1+json" "\"manifests\":[$one,$two]"
  push 2 team/large v1 '' "$large"
  push 1 team/foreign small "$image.layer.nondistributable.v1.tar+gzip"
  push 2 team/foreign large "$docker.image.rootfs.foreign.diff.tar.gzip" "$large"
  config=$(blob 1 team/sha512 "$image.config.v1+json")
  layer=$(blob 2 team/sha512 "$image.layer.v1.tar+gzip" sha512)
  manifest 3 team/sha512 v1 "$image.manifest.v1+json" "\"config\":$config,\"layers\":[$layer]"

  # As BuildKit exports its cache: an index of blobs.
  config=$(blob 1 team/cache application/vnd.buildkit.cacheconfig.v0)
  layer=$(blob 2 team/cache "$image.layer.v1.tar+gzip")
  manifest 3 team/cache v1 "$image.index.v1+json" "\"manifests\":[$layer,$config]"

  one=$(push 1 team/signed v1)
  for name in signature sbom; do
    push 2 team/signed - '' ',"artifactType":"application/vnd.example.'$name'","subject":'"$one"
  done
  digest_in "$one" >"$work/subject"

  for name in moved moved gone stays; do push 2 team/tags "$name"; done
  send 202 "${asking[@]}" -X DELETE "http://${public[3]}/v2/team/tags/manifests/gone"
  untag team/tags gone
  push 3 team/tags -
  push 1 public/app v1
  push 1 release/app v1
  say ' ' | cat "$work/named" - >"$work/moving" # the same image by another digest
}

# rules: what the mesh is told beside images.
rules() {
  cat >"$work/mesh.yaml" <<'RULES'
rules:
  - who: [ann, builder, guest]
    repositories: ["team/**"]
    allow: [pull, push, list]
anonymous:
  pull: ["public/**"]
immutable:
  - repositories: ["release/**"]
    tags: ["v*"]
RULES
  manage apply -f "$work/mesh.yaml"
  manage pin add --zone default --repo 'team/**'
  manage gc --keep-untagged 720h --yes
  if ((level >= 7)); then
    manage quota set 'team/**' 1GiB
    manage team add shop --admin ann
  fi
  if ((level >= 8)); then
    say 'a secret of leaver' | manage user add leaver --password-stdin
    send 200 -u 'leaver:a secret of leaver' "http://${public[1]}/v2/"
    manage user block leaver --reason 'left in March'
  fi
}

# add_accounts: an administrator, who asks for the check from then on; a user, and a robot with an end.
add_accounts() {
  {
    manage user add root --admin --password-stdin <<<'a secret of root' &&
      manage user add ann --password-stdin <<<'a secret of ann' &&
      manage robot add builder --expires 24h >"$work/builder.secret"
  } >"$work/accounts.out" 2>&1 || die "no accounts; $(tail -n 5 "$work/accounts.out")"
  asking=(-u 'root:a secret of root')
}

# log_in renews ann's access token, because on a slow machine one would not outlast the upgrade. It asks node 3, which is upgraded
# last, and keeps the first refresh token.
log_in() {
  send 200 --data-urlencode username=ann --data-urlencode 'password=a secret of ann' \
    --data 'grant_type=password&service=flotilla&access_type=offline&scope=repository:team/index:pull,push' "http://${public[3]}/token"
  jq -er .access_token "$sent" >"$work/access"
  [[ -s $work/refresh ]] || jq -er .refresh_token "$sent" >"$work/refresh"
}

# begin_uploads: one at each node, of which half is sent.
begin_uploads() {
  local node
  head -c 60000 /dev/urandom >"$work/upload"
  for node in "${nodes[@]}"; do
    send 202 "${asking[@]}" -X POST "http://${public[node]}/v2/team/upload$node/blobs/uploads/"
    upload_path >"$work/upload.$node"
    send 202 "${asking[@]}" -X PATCH --data-binary @<(head -c 30000 "$work/upload") -H 'Content-Type: application/octet-stream' \
      "http://${public[node]}$(<"$work/upload.$node")"
  done
}

# upload_path: where the upload goes on, as the latest answer has it.
upload_path() { sed -nE 's/\r$//; s|^location: (https?://[^/]*)?||Ip' "$sent.headers"; }

# age_images leaves two tags and four untagged images in aging/app, for policies_work.
age_images() {
  local tag
  for tag in old1 old2 - - - -; do push_unlisted 3 aging/app "$tag"; done
}

# fill has the mesh hold what the release can hold.
fill() {
  images >/dev/null
  age_images >/dev/null
  rules
  if ((level >= 6)); then add_upstream; fi
  say "$(grep -c /blobs/ "$work/pushed") blobs, $(grep -c /manifests/ "$work/pushed") names of manifests, accounts, rules and pins" >"$work/summary"
}

# start_filled_mesh CASE...: starts the release, fills it, and makes backup.tar. The cases are those of fill_lifecycle.
start_filled_mesh() {
  flotilla=$released
  mesh_start --replicas 2
  add_accounts

  # Only node 2 knows the guest, whose password is "a secret of node 2".
  say "guest:\$2a\$04\$4t1Nd5iGgkYOiVoUXLUGQupBv1vV3bH2CdmL2qwb3oENJWL1CQ0Fu" >"$work/htpasswd"
  own[2]=--htpasswd=$work/htpasswd
  restart 2

  if ((level >= 6)); then start_upstream; fi
  try fill fill
  if ((level >= 8)); then try fill-lifecycle fill_lifecycle "$@"; fi

  told 1 >"$work/told"
  manage backup --with-blobs "$work/backup.tar" >"$work/backup.out"
  await 20 manage pin status || die "the pins do not hold; $(manage pin status)"
}
