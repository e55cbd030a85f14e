#!/usr/bin/env bash
# ollama pushes a model through nginx to a mesh of three processes, on loopback. nginx is killed in the middle of the second
# part, and restarted. ollama must finish the same upload, and pull the same bytes back.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"
PATH=$PATH:/usr/sbin:$cache/ollama/bin

part=100000000 # the size of ollama's chunks

# little_endian BYTES NUMBER
little_endian() {
  local i
  for ((i = 0; i < $1; i++)); do printf '%b' "\\x$(printf %02x $(($2 >> 8 * i & 255)))"; done
}
gguf_string() { little_endian 8 "${#1}" && printf %s "$1"; }

# write_model FILE BYTES: a file of GGUF version 3, with one key and one tensor of random 32-bit floats.
write_model() {
  {
    printf GGUF && little_endian 4 3 && little_endian 8 1 && little_endian 8 1
    gguf_string general.architecture && little_endian 4 8 && gguf_string llama
    gguf_string output.weight && little_endian 4 1 && little_endian 8 $(($2 / 4)) && little_endian 4 0 && little_endian 8 0
  } >"$1"
  truncate -s %32 "$1"
  head -c "$2" /dev/urandom >>"$1"
}

# largest_upload prints the bytes of the largest unfinished upload on any node.
largest_upload() { find "$work"/data/*/uploads -type f -printf '%s\n' 2>/dev/null | awk '$1 > n { n = $1 } END { print n + 0 }'; }

start_nginx() {
  spawn nginx nginx -e stderr -c "$work/nginx.conf"
  await 10 curl -f --cacert "$work/ca.crt" "https://$registry/readyz" || die "nginx does not answer; $(tail -n 5 "$work/nginx.log")"
}

for command in curl openssl nginx; do need "$command" || die "$command does not install"; done
if ! command -v ollama >/dev/null; then
  command -v micromamba >/dev/null || die "install ollama, or micromamba"
  micromamba create -q -y -p "$cache/ollama" -c conda-forge 'ollama=*=cpu*'
fi
[[ -n ${FLOTILLA:-} ]] || build_all
isolate
authority ca
certificate ca registry serverAuth IP:127.0.0.1
mesh_start --replicas 3
free_port && registry=127.0.0.1:$port
proxy_example nginx |
  sed -e "s/a\.example:5000/${public[1]}/; s/b\.example:5000/${public[2]}/; s/c\.example:5000/${public[3]}/" \
    -e "s/listen 443 /listen $registry /; s|/etc/ssl/|$work/|" | nginx_config nginx >"$work/nginx.conf"
start_nginx

free_port
export OLLAMA_HOST=127.0.0.1:$port OLLAMA_MODELS=$work/models OLLAMA_NO_CLOUD=1 SSL_CERT_FILE=$work/ca.crt
free_port # as a proxy, it keeps ollama from reaching anything but loopback
spawn ollama env HTTPS_PROXY="http://127.0.0.1:$port" HTTP_PROXY="http://127.0.0.1:$port" ollama serve
await 60 ollama list || die "ollama does not answer; $(tail -n 5 "$work/ollama.log")"
model=$registry/models/random:v1
write_model "$work/model.gguf" $((3 * part))
say "FROM $work/model.gguf" >"$work/Modelfile"
ollama create "$model" -f "$work/Modelfile" >"$work/create.log" 2>&1 || die "ollama create: $(tail -n 1 "$work/create.log")"
weights=$(find "$OLLAMA_MODELS/blobs" -size +100M)
digest=$(hash "$weights")

spawn push timeout 200 ollama push "$model"
until (($(largest_upload) > part)); do kill -0 "${pid[push]}" || die "the push ended before its second part"; done
end nginx KILL || true
cut=$(largest_upload)
((cut % part > 0)) || die "nginx ended between two parts, which shows nothing: run the check again"
start_nginx
wait "${pid[push]}" || die "ollama push: $(tail -n 1 "$work/push.log")"
unset 'pid[push]'
retries=$(grep -c 'part .* failed' "$work/ollama.log") || die "ollama repeated no part"

ollama rm "$model" >/dev/null 2>&1
[[ ! -e $weights ]] || die "ollama still has the model"
timeout 200 ollama pull "$model" >"$work/pull.log" 2>&1 || die "ollama pull: $(tail -n 1 "$work/pull.log")"
[[ $(hash "$weights") == "$digest" ]] || die "the pulled model has other bytes"
say "ollama: a push of 300 MB was cut at byte $cut and finished (retries: $retries); the pull has the same bytes"
