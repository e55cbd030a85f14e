# shellcheck shell=bash
# The case "release" of edge.sh: the story of docs/guides/edge/rollouts.md, "A release and its recall", with unmodified cosign and containerd.
# shellcheck disable=SC2154 # edge.sh sets the variables

# run_cosign ARGUMENTS...: runs cosign at the centre.
run_cosign() { on h0 env HOME="$work" DOCKER_CONFIG="$work/docker" COSIGN_PASSWORD= SSL_CERT_FILE="$work/ca.crt" "$(tool cosign)" "$@"; }
sign_image() { run_cosign sign --yes --key "$work/release.key" --tlog-upload=false --use-signing-config=false "$(address h0)/pos/pay@$1"; }

# ctr_at SHOP ARGUMENTS...: all shops share one daemon. With --local, ctr downloads by itself, in the shop's network.
ctr_at() { on "$(host_of "$1")" "$(tool ctr)" --address "$work/containerd.sock" --namespace "shop-$1" "${@:2}"; }
pull_at() { ctr_at "$1" images pull --local --plain-http --snapshotter native --platform linux/amd64 "127.0.0.1:5000/pos/pay$2"; }

# pulls_stable SHOP DIGEST
pulls_stable() { pull_at "$1" :stable && ctr_at "$1" images list name==127.0.0.1:5000/pos/pay:stable | grep -F "$2"; }

# is_refused TEXT COMMAND...: the command fails with that text.
is_refused() { ! "${@:2}" >"$work/refusal" 2>&1 && cat "$work/refusal" && grep -qF "$1" "$work/refusal"; }

# are_unconfirmed NAMES: the centre names exactly these shops.
are_unconfirmed() { [[ $(centre block list --json | jq -r '[.unconfirmed[].name | select(startswith("shop-"))] | "[" + join(" ") + "]"') == "[$1]" ]]; }

# build_release: pushes a new index as pos/pay:v1, and prints its digest.
build_release() {
  rm -rf "$work/layout" && layout "$work/layout" 1 0 amd64 arm64
  centre bundle import --unsigned "$work/layout" --repo pos/pay >&2
  centre inspect pos/pay:v1 --json | jq -r .digest
}

prepare_release() {
  local name
  for name in cosign containerd ctr; do install_tool "$name"; done
  printf 'version = 3\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.nri.v1.nri", "io.containerd.internal.v1.opt"]\n' >"$work/containerd.toml"
  spawn containerd ip netns exec "$lab-$(host_of 1)" "$(tool containerd)" --config "$work/containerd.toml" --root "$work/containerd" \
    --state "$work/containerd-state" --address "$work/containerd.sock"
  await 60 ctr_at 1 version
  run_cosign generate-key-pair --output-key-prefix "$work/release"
  run_cosign login "$(address h0)" --username ann --password-stdin <"$work/password"
  printf 'signers: [{name: release, keysFrom: {file: release.pub}}]\nrequire: [{repositories: [pos/pay], tags: [stable], signedBy: release}]\n' >"$work/signers.yaml"
  centre apply -f "$work/signers.yaml"
  for name in shop-1 shop-2; do centre edge set "$name" --set-label ring=1; done
}

# Shops 1 and 2 are ring 1. Shop 2 is cut off during the recall.
case_release() {
  local good bad shop since
  prepare_release >>"$work/commands.log" 2>&1
  good=$(build_release 2>>"$work/commands.log")
  expect "cosign signs" sign_image "$good"
  expect "the first release is accepted" centre tag "pos/pay@$good" stable
  expect "all shops get it" centre where pos/pay:stable --site 'shop-*' --wait 90s

  bad=$(build_release 2>>"$work/commands.log")
  centre edge pause 'shop-*' >/dev/null
  expect "the unsigned release is refused" is_refused 'needs a signature' command_at h0 tag "pos/pay@$bad" stable
  expect "cosign signs again" sign_image "$bad"
  expect "the signed release is accepted" centre tag "pos/pay@$bad" stable
  expect "it is staged everywhere" centre where pos/pay:stable --site 'shop-*' --staged --wait 90s
  for shop in "${shops[@]}"; do expect "shop-$shop still serves the old release" pulls_stable "$shop" "$good"; done

  centre edge resume 'shop-*' --label ring=1 >/dev/null
  expect "ring 1 switches" centre where pos/pay:stable --site 'shop-*' --label ring=1 --wait 60s
  for shop in 1 2; do expect "shop-$shop serves the new release" pulls_stable "$shop" "$bad"; done
  expect "ring 2 has not switched" pulls_stable 3 "$good"

  ip -n "$lab-core" link set to2 down
  since=$SECONDS
  expect "the release is blocked" centre block add "pos/pay@$bad" --reason 'corrupts receipts' --rollback
  expect "the centre names exactly shop-2" within 60 are_unconfirmed shop-2
  say "  seven shops have confirmed the block after $((SECONDS - since)) s"
  expect "shop-1 rolls back" within 30 has_tag 1 pos/pay "$good"
  for shop in 1 "${shops[@]:2}"; do
    expect "shop-$shop refuses the digest with the reason" is_refused 'corrupts receipts' pull_at "$shop" "@$bad"
    expect "shop-$shop serves the old release" pulls_stable "$shop" "$good"
  done
  expect "shop-2 still serves the bad release" pulls_stable 2 "$bad"
  expect "the centre still names exactly shop-2" are_unconfirmed shop-2
  expect "block list fails" is_refused 'may still serve' command_at h0 block list

  ip -n "$lab-core" link set to2 up
  since=$SECONDS
  expect "the centre names no shop once shop-2 is back" within 330 are_unconfirmed ''
  say "  shop-2 has confirmed $((SECONDS - since)) s after the link's return"
  expect "shop-2 refuses the digest" is_refused 'corrupts receipts' pull_at 2 "@$bad"
  expect "shop-2 rolls back" within 30 pulls_stable 2 "$good"
  expect "containerd can push a fix over a tag of the blocked image" on h0 "$(tool ctr)" --address "$work/containerd.sock" --namespace shop-1 \
    images push --local --platform linux/amd64 --tlscacert "$work/ca.crt" --user "ann:$(<"$work/password")" "$(address h0)/pos/pay:v1" 127.0.0.1:5000/pos/pay:stable
  centre edge resume 'shop-*' >/dev/null
  for shop in "${shops[@]}"; do expect "shop-$shop is complete" within 60 centre_says "$shop" complete; done
  end containerd || true
}
