#!/usr/bin/env bash
# Holds the alerts and the dashboard of deploy/helm/monitoring against Prometheus: promtool accepts the alerts and their tests,
# each alert has a row in the manual, and each query of the dashboard returns data from a running mesh of three nodes in two
# zones, which mirrors a fourth, or from a centre and its site. Then two nodes are killed, and the alert for that becomes due.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

for command in prometheus promtool/prometheus jq curl openssl skopeo; do need "${command%/*}" "${command#*/}"; done
monitoring=$root/deploy/helm/monitoring

promtool check rules "$monitoring/alerts.yaml"
promtool test rules "$monitoring"/alerts*_test.yaml
mapfile -t alerts < <(sed -n 's/^ *- alert: //p' "$monitoring/alerts.yaml")
for alert in "${alerts[@]}"; do
  grep -q "alertname=\"$alert\"" "$monitoring"/alerts*_test.yaml || die "$alert has no test"
  grep -q "^| \`$alert\` |" "$root/docs/reference/alerts.md" || die "docs/reference/alerts.md does not say what to do about $alert"
done

[[ -n ${FLOTILLA:-} ]] || build_all

# The mesh: with TLS and an audit log, which have metrics of their own, and one node with a port for these.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /CN=node -addext subjectAltName=IP:127.0.0.1 \
  -keyout "$work/node.key" -out "$work/node.crt" 2>"$work/openssl.log"
scheme=https
asking=(--cacert "$work/node.crt")
export FLOTILLA_CA=$work/node.crt
every=(--tls-cert "$work/node.crt" --tls-key "$work/node.key" --audit-log "$work/audit.log")
free_port && metrics=127.0.0.1:$port
own[2]=--metrics-listen=$metrics
printf 'zone: ship\nweight: 0\n' >"$work/ship.yaml" # it owns no blobs, so what its clients pull crosses the link
own[3]=--config=$work/ship.yaml
mesh_start --replicas 2

# The registry that it mirrors: a node of another mesh.
free_port && upstream=127.0.0.1:$port
spawn upstream "$flotilla" serve --name upstream --data "$work/data/upstream" --listen "$upstream" \
  --peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0
await 30 curl -sf "http://$upstream/readyz" || die "the upstream is not ready"
manage upstream add outside.example --url "http://$upstream"

# A centre and its site, each a mesh of one node.
free_port && centre=127.0.0.1:$port
free_port && site=127.0.0.1:$port
alone=(--peer-listen 127.0.0.1:0 --gossip-listen 127.0.0.1:0)
at_centre() { FLOTILLA_CA='' FLOTILLA_SERVER=http://$centre FLOTILLA_SECRET_FILE=$work/data/centre/mesh.secret "$flotilla" "$@"; }
spawn centre "$flotilla" serve --name centre --data "$work/data/centre" --listen "$centre" "${alone[@]}"
await 30 curl -sf "http://$centre/readyz?write" || die "the centre is not ready"
at_centre user add ann --admin --password-stdin <<<'a password of ann'
at_centre edge add shop --allow 'pos/**' >"$work/token"
spawn site "$flotilla" serve --name site --data "$work/data/site" --listen "$site" "${alone[@]}" \
  --edge-of "http://$centre" --edge-token-file "$work/token"
await 30 curl -sf "http://$site/readyz?write" || die "the site is not ready"

# copy FROM TO: one image, from or to a node.
copy() { skopeo copy --quiet --src-tls-verify=false --dest-tls-verify=false "$1" "$2"; }

# Space is sampled soon after the first scrape, and then rarely, so a repository must exist by then.
layout "$work/image0" 1 1 amd64
copy "oci:$work/image0:v1" "docker://${public[1]}/app:v0"
skopeo copy --quiet --dest-tls-verify=false --dest-creds 'ann:a password of ann' "oci:$work/image0:v1" "docker://$centre/pos/till:v0"
at_centre pin add --site shop --repo pos/till # an update, whose cost the centre shows
manage quota set app 1GiB
manage apply -f - <<<'retention: [{repositories: [app], newest: 100}]'
free_port && manage webhook add deploy --url "http://127.0.0.1:$port" --registry registry.example

free_port && prometheus=http://127.0.0.1:$port
cat >"$work/prometheus.yaml" <<END
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [$monitoring/alerts.yaml]
scrape_configs:
  - job_name: flotilla
    scheme: https
    tls_config: {ca_file: $work/node.crt}
    static_configs: [{targets: ["${public[1]}", "${public[3]}"]}]
  - job_name: own-port
    static_configs: [{targets: ["$metrics"], labels: {job: flotilla}}]
  - {job_name: centre, static_configs: [{targets: ["$centre"]}]}
  - {job_name: site, static_configs: [{targets: ["$site"]}]}
END
spawn prometheus prometheus --config.file "$work/prometheus.yaml" --storage.tsdb.path "$work/prometheus" \
  --web.listen-address "${prometheus#http://}"

# ask_prometheus QUERY: prints the values that are numbers.
ask_prometheus() {
  curl -sf "$prometheus/api/v1/query" --data-urlencode "query=$1" | jq -r '.data.result[].value[1] | select(. != "NaN")'
}

# answers QUERY: there is such a number.
answers() { [[ -n $(ask_prometheus "$1") ]]; }
await 30 answers 'count(up == 1) == 5' || die "Prometheus does not scrape five nodes; $(tail -n 5 "$work/prometheus.log")"

# What clients do, while Prometheus looks on: push here, pull at the other site, and pull what the mesh mirrors.
for i in 1 2 3 4 5 6; do
  layout "$work/image$i" 2 1 amd64
  copy "oci:$work/image$i:v1" "docker://${public[1]}/app:v$i"
  copy "docker://${public[3]}/app:v$i" "dir:$work/pulled$i"
  copy "oci:$work/image$i:v1" "docker://$upstream/app:v$i"
  copy "docker://${public[1]}/outside.example/app:v$i" "dir:$work/mirrored$i"
  copy "docker://${public[1]}/outside.example/app:v$i" "dir:$work/mirrored-again$i"
  sleep 1 # so that the counters are seen to grow
done
manage backup "$work/backup.tar"
manage sync add outside.example/app:v1

# The dashboard, with what Grafana would put for its variables.
mapfile -t queries < <(jq -r '.panels[].targets[]?.expr' "$monitoring/dashboard.json")
failed=0
for query in "${queries[@]}"; do
  asked=${query//\$__rate_interval/5m}
  asked=${asked//\$job/.+}
  await 10 answers "$asked" || { failed=$((failed + 1)) && say "FAILED: no data for $query"; }
done
wrong=$(curl -sf "$prometheus/api/v1/rules" | jq -r '.data.groups[].rules[] | select(.health != "ok") | .name + ": " + .lastError')
[[ -z $wrong ]] || die "alerts that cannot be evaluated: $wrong"
! answers 'ALERTS{alertname=~"FlotillaNoLeader|FlotillaNodesDown"}' || die "alerts are due while all is well"

for i in 1 2; do end "node$i" KILL || true; done
await 60 answers 'ALERTS{alertname="FlotillaNoLeader"}' || die "nothing is due with two of three nodes dead"

say "monitoring: ${#alerts[@]} alerts, ${#queries[@]} queries, $failed failed"
((failed == 0))
