# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# The clients that are at work during the rolling upgrade. They take 503, and no answer from the node that restarts.
# Any other answer than they should get stands in $work/wrong. They end when $work/over exists, and push nothing
# while $work/paused does.

# judge WHAT NODE AWAY STATUS WANT: fails where the request is to be repeated.
judge() {
  [[ $4 != "$5" ]] || return 0
  say "$4" >>"$work/repeated"
  [[ $4 == 503 || $4 == 000 && " $3 $(<"$work/away") " == *" $2 "* ]] || say "$1 at node $2: $4, want $5" >>"$work/wrong"
  return 1
}

pushing() {
  local n node away code blob body file=$work/pushing
  for ((n = 1; ; n++)); do
    while [[ -e $work/paused && ! -e $work/over ]]; do sleep 0.1; done
    [[ ! -e $work/over ]] || return 0
    node=$((RANDOM % 3 + 1)) away=$(<"$work/away")
    say "content $n $RANDOM" >"$file"
    blob=$(hash "$file")
    code=$(ask -s --max-time 60 -o "$file.answer" -w '%{http_code}' --data-binary "@$file" "http://${public[node]}/v2/busy/blobs/uploads/?digest=$blob") || true
    judge "push of a blob" "$node" "$away" "$code" 201 || continue
    body=$(descriptor "$image.config.v1+json" "$blob" "$(stat -c %s "$file")")
    printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[]}' "$image.manifest.v1+json" "$body" >"$file"
    node=$((RANDOM % 3 + 1)) away=$(<"$work/away")
    code=$(ask -s --max-time 60 -o "$file.answer" -w '%{http_code}' -X PUT --data-binary "@$file" -H "Content-Type: $image.manifest.v1+json" \
      "http://${public[node]}/v2/busy/manifests/$n") || true
    judge "push of a manifest" "$node" "$away" "$code" 201 || continue
    printf 'busy/%s\n' "manifests/$n $(hash "$file")" "blobs/$blob $blob" >>"$work/acknowledged"
  done
}

pulling() {
  local path digest node away code file=$work/pulling.$BASHPID
  until [[ -e $work/over ]]; do
    read -r path digest < <(shuf -n 1 "$work/acknowledged")
    node=$((RANDOM % 3 + 1)) away=$(<"$work/away")
    code=$(ask -s --max-time 60 -o "$file" -w '%{http_code}' -H "Accept: $accept" "http://${public[node]}/v2/$path") || true
    judge "pull of $path" "$node" "$away" "$code" 200 || continue
    say >>"$work/pulls"
    [[ $(hash "$file" "${digest%%:*}") == "$digest" ]] || say "pull of $path at node $node: other bytes" >>"$work/wrong"
  done
}

start_load() {
  cp "$work/pushed" "$work/acknowledged"
  rm -f "$work"/{over,wrong,pulls,repeated}
  touch "$work"/{away,pulls,repeated}
  spawn pushing pushing
  spawn pulling pulling
}

stop_load() {
  touch "$work/over"
  end pushing 0
  end pulling 0
}
