# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # what lab.sh reads and sets
# Ten shops behind a head office: each is a mesh of one node, over a link of its own, and the office's mesh of three is its
# upstream for all names. They pin an image. In the middle of its download each shop's node is killed, and goes on when it is
# back. Then all links are cut: the shops serve what they have, and what they pin meanwhile comes once the office is back.
# Sourced by lab.sh, whose hosts and nodes it uses; links.sh has the links.
#
# LAB_AWAY (26) is for how many hours the office is unreachable, by the shops' clocks: these leap by an hour every 3 s.

shop_links='vpn vpn vpn lte lte lte lte satellite satellite satellite'
shop_image=$((6 << 20))

# shop_up HOST: starts its node, which founds a mesh at first.
shop_up() {
  spawn "$1" ip netns exec "$lab-$1" "$flotilla" serve --name "$1" --data "$work/data/$1" --listen :5000 --peer-listen :5001 \
    --gossip-listen :5002 --advertise "$(address "$1")"
}

# shop HOST COMMAND...: one of flotilla's commands there.
shop() {
  on "$1" env FLOTILLA_SERVER=http://127.0.0.1:5000 FLOTILLA_SECRET_FILE="$work/data/$1/mesh.secret" "$flotilla" "${@:2}" >>"$work/notes"
}

# shop_got HOST: what has crossed its link since its pin, in images.
shop_got() {
  awk -v a="$(wire "$lab-core" "to${site_of[$1]}")" -v b="${start_of[$1]}" -v s="$shop_image" 'BEGIN { printf "%.2f\n", (a - b) / s }'
}

# shop_part HOST: a third of the image has come.
shop_part() { (($(wire "$lab-core" "to${site_of[$1]}") - start_of[$1] > shop_image / 3)); }

# shop_holds HOST IMAGES: the site has all of so many images that it pins.
shop_holds() {
  on "$1" curl -sf http://127.0.0.1:5000/flotilla/v1/pins/status | jq -e --argjson n "$2" '.pins | length == $n and all(.[]; .holds and .images == 1)' >/dev/null
}

# shop_serves HOST: a client there gets the whole image by its tag, and is told that it may be old.
shop_serves() {
  on "$1" timeout 30 "$root/bin/puller" -at 0 http://127.0.0.1:5000/v2/lab/image v1 >/dev/null &&
    on "$1" curl -sf -o /dev/null -D - http://127.0.0.1:5000/v2/lab/image/manifests/v1 | grep -qi '^warning:.*cannot be reached'
}

# shops_measure [RUN...]: all of that, unless other runs are named.
shops_measure() {
  (($# == 0)) || [[ " $* " == *' shops '* ]] || return 0
  local delay jitter down up queue mtu lost # of the link that was made last
  local link_kinds=('') before fault=link rate=1000 thin=- sites=3 host hour kind back verdict shops bad=0
  local -A start_of=() killed=() crossed=() served=()
  link_tools || die "cannot install what builds links"
  need jq
  for kind in $shop_links; do link_kinds+=("$kind") sites+=,1; done
  played=$((played + 1))
  lab_up
  shops=("${hosts[@]:3}")
  for host in h0 h1 h2; do
    node_up "$host"
    await 60 on "$host" curl -sf http://127.0.0.1:5000/readyz || die "$host is not ready; $(tail -n 5 "$work/$host.log")"
  done
  push_image v1 4 "$((shop_image / 4))"
  push_image v2 1 204800
  for host in "${shops[@]}"; do
    shop_up "$host"
    await 60 on "$host" curl -sf 'http://127.0.0.1:5000/readyz?write' || die "$host is not ready; $(tail -n 5 "$work/$host.log")"
    shop "$host" upstream add '*' --url "http://$(address h0):5000" --check-after 5s
    start_of[$host]=$(wire "$lab-core" "to${site_of[$host]}")
    shop "$host" pin add --zone default --repo lab/image --tag v1
    await 120 shop_part "$host" || die "$host downloads nothing; $(tail -n 5 "$work/$host.log")"
    end "$host" KILL || true
    killed[$host]=$(shop_got "$host")
    shop_up "$host"
  done
  for host in "${shops[@]}"; do
    await 300 shop_holds "$host" 1 || die "$host lacks the image; $(tail -n 5 "$work/$host.log")"
    crossed[$host]=$(shop_got "$host")
  done
  for host in "${shops[@]}"; do ip -n "$lab-core" link set "to${site_of[$host]}" down; done
  for host in "${shops[@]}"; do shop "$host" pin add --zone default --repo lab/image --tag v2; done
  for ((hour = 1; hour <= ${LAB_AWAY:-26}; hour++)); do
    for host in "${shops[@]}"; do "$root/bin/leap" "${hour}h" "${pid[$host]}"; done
    sleep 3
  done
  for host in "${shops[@]}"; do await 30 shop_serves "$host" && served[$host]=yes || served[$host]=no; done
  for host in "${shops[@]}"; do ip -n "$lab-core" link set "to${site_of[$host]}" up; done
  back=$SECONDS
  say $'\n'"| shop | link | sent to it / image when it was killed | in the end | served while the office was away | new image s after its return | |"
  say "| --- | --- | --- | --- | --- | --- | --- |"
  for host in "${shops[@]}"; do
    verdict=''
    await 700 shop_holds "$host" 2 || verdict+=' new' # by now it asks every ten minutes
    keeps killed "${killed[$host]}" '<' 0.9
    keeps sent "${crossed[$host]}" '<=' 1.35
    [[ ${served[$host]} == yes ]] || verdict+=' served'
    say "| $host | ${link_kinds[site_of[$host]]} | ${killed[$host]} | ${crossed[$host]} | ${served[$host]} | $((SECONDS - back)) | ${verdict:+MISSED:}${verdict:-ok} |"
    [[ -z $verdict ]] || bad=1
  done
  missed=$((missed + bad))
  lab_down
}
