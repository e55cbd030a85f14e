# shellcheck shell=bash disable=SC2154
# The part of scan.sh for scans that a push starts. It follows the recall, so one image is blocked.

start_watcher() { spawn watcher flotilla scan --watch --scanner "$scanner" --username scanner --password-file scan.secret --json; }

# start_receiver: starts a webhook's receiver at $port, which adds a line to the file "events" for each request.
start_receiver() {
  free_port
  : >events
  spawn receiver python3 -c '
import http.server, sys
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open("events", "a") as events:
            print(self.rfile.read(int(self.headers["Content-Length"])), file=events)
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Receiver).serve_forever()' "$port"
  await 30 curl -s "http://127.0.0.1:$port"
}

# list_saves: the times of all saves, in seconds, the newest first.
list_saves() { ask -sSf "$registry/flotilla/v1/history?repo=scans&tag=latest&n=1000" | jq -r '.changes[] | select(.digest) | .time' | date -f - +%s; }

has_more_events() { (($(wc -l <events) > $1)); }

push_vulnerable() { push_image "watch/$1" v1 amd64 lodash 4.17.20 >/dev/null; }

await_finding() {
  await 180 matches_slowly CVE-2099-0001 "any(.images[]; .repository | endswith(\"watch/$1\"))" || die "no finding in $1: $(tail watcher.log)"
}

# matches_slowly leaves the CPU to the scanner.
matches_slowly() { matches "$@" || ! sleep 0.4; }

case_webhook() {
  local runs=0 saves
  saves=$(list_saves | wc -l)
  flotilla webhook add scan --url "http://127.0.0.1:$port"
  push_vulnerable hook
  while await 10 has_more_events "$runs"; do
    ((++runs <= 3)) || die "the runs do not end: $(<events)"
    scan '.refused > 0'
  done
  equal "$(list_saves | wc -l)" $((saves + 1))
  await_finding hook
  summarize "one push causes $runs runs and one save, although each run tries a blocked image"
}

case_watch() {
  local n began delays=() attempts
  await 180 grep '^{"scanner"' watcher.log
  attempts=$(grep -c 'failed: ' watcher.log)
  for n in 1 2 3; do
    push_vulnerable "app-$n"
    began=$SECONDS
    await_finding "app-$n"
    delays+=($((SECONDS - began)))
  done
  equal "$(grep -c 'failed: ' watcher.log)" "$attempts"
  summarize "findings show after ${delays[*]} s, including the scanner's time; the blocked image is not tried again"
}

# Each push changes the result: every tenth is a new image, and the others give it a further repository.
case_burst() {
  local n began saves
  began=$(date +%s)
  for n in {0..99}; do
    if ((n % 10 == 0)); then push_vulnerable "burst-$n"; else flotilla tag "watch/burst-$((n - n % 10)):v1" "watch/burst-$n:v1"; fi
    (($(date +%s) - began > n / 2)) || sleep 0.5
  done
  n=$(($(date +%s) - began))
  await 180 matches_slowly '' '.unknown.notScanned == 0'
  saves=$(list_saves | awk -v began="$began" '$1 >= began && $1 <= began + 60' | wc -l)
  ((saves >= 1 && saves <= 7)) || die "$saves saves"
  summarize "100 pushes in $n s cause $saves saves in the first minute"
}

case_mirrored() {
  local began=$SECONDS
  registry=$upstream push_vulnerable mirrored
  walk "${public[1]}" hub.example/watch/mirrored v1
  await_finding mirrored
  summarize "the findings of a mirrored image show $((SECONDS - began)) s after its first pull"
}

case_restart() {
  await_finding "before-$1"
  await_finding "after-$1"
  summarize "a kill of the $1 loses no image"
}

case_secret() {
  flotilla robot rotate scanner >scan.secret
  push_vulnerable secret
  await_finding secret
  summarize "the watcher and its scanner use a new secret without a restart"
}

run_watch_cases() {
  start_receiver
  try "$scanner-webhook" case_webhook
  start_watcher
  try "$scanner-watch" case_watch
  try "$scanner-mirrored" case_mirrored
  try "$scanner-secret" case_secret

  push_vulnerable before-node
  end node1 KILL || true
  node_start 1
  await 60 voters 1
  push_vulnerable after-node
  try "$scanner-node-restart" case_restart node

  push_vulnerable before-watcher
  end watcher KILL || true
  push_vulnerable after-watcher
  start_watcher
  try "$scanner-watcher-restart" case_restart watcher

  try "$scanner-burst" case_burst
  end watcher || die "the watcher ended with status $?: $(tail watcher.log)"
}
