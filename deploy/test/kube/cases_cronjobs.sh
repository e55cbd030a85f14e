# shellcheck shell=bash disable=SC2154 # kube.sh sources this after lib.sh
# Cases in which the chart's CronJobs run with real programs: rclone as the S3 server, and Trivy with a small database.

bucket_address=$upstream_ip:9000

# install_conda_tool NAME: installs $tools/NAME/bin/NAME, which only some cases need.
install_conda_tool() {
  [[ ! -x $tools/$1/bin/$1 ]] || return 0
  rm -rf "${tools:?}/$1"
  micromamba create -qy -p "$tools/$1" -c conda-forge "$1"
}

# start_bucket serves the folder $work/s3/backups as a bucket, at the upstream's address and with its certificate.
start_bucket() {
  mkdir -p "$work/s3/backups"
  spawn bucket nsenter "--net=/run/netns/$cluster-upstream" "${host_environment[@]}" "$tools/rclone/bin/rclone" serve s3 \
    --config /dev/null --addr "$bucket_address" --auth-key key,secret --cert "$state/upstream.crt" --key "$state/upstream.key" "$work/s3"
  eventually 60 in_network curl -sS --max-time 10 "https://$bucket_address/"
}

# await_scheduled_run COMPONENT: waits until a job of this CronJob has succeeded, suspends it, and prints that job's log.
await_scheduled_run() {
  local pod pods=app.kubernetes.io/component=$1
  eventually "$timeout" has_succeeded "$1"
  kubectl patch cronjob "flotilla-$1" -p '{"spec": {"suspend": true}}' >&2
  kubectl get pods -l "$pods" --field-selector status.phase=Failed -o name | diff - /dev/null >&2
  pod=$(kubectl get pods -l "$pods" --field-selector status.phase=Succeeded --sort-by .metadata.creationTimestamp -o 'jsonpath={.items[0].metadata.name}')
  kubectl logs "$pod" -c "$1"
}

has_no_active_job() { equal "$(kubectl get cronjob "flotilla-$1" -o 'jsonpath={.status.active}')" ''; }

case_backup_s3() {
  need_release
  forget_release # its values change
  push_app bucketed
  start_bucket
  kubectl create secret generic backup-s3 --from-literal=AWS_ACCESS_KEY_ID=key --from-literal=AWS_SECRET_ACCESS_KEY=secret \
    "--from-literal=AWS_ENDPOINT_URL=https://$bucket_address"
  kubectl create configmap backup-ca "--from-file=ca.crt=$state/authority.crt"
  upgrade_release --set 'backup.enabled=true,backup.schedule=* * * * *,backup.url=s3://backups,backup.secretName=backup-s3,backup.caConfigMap=backup-ca'
  await_scheduled_run backup >"$work/backup.log"
  cat "$work/backup.log"
  grep -E '^snapshot [0-9TZ]+ holds .* and [0-9]+ blobs' "$work/backup.log"
  eventually "$timeout" has_no_active_job backup
  kubectl get pvc -l app.kubernetes.io/component=backup -o name | diff - /dev/null

  manage rm --yes --all team/bucketed
  answers 404 -u "ci:$robot_secret" -H "Accept: $accept" "http://$(server)/v2/team/bucketed/manifests/latest"
  upgrade_release --set backup.enabled=false,restore.directory=registry,restore.repository=team/bucketed --wait-for-jobs
  has_succeeded restore
  serves "$(server)" team/bucketed "$work/images/bucketed" latest
  held "$work/images/bucketed" | cut -d : -f 2 | sort | comm -12 - <(find "$work/s3/backups/registry/blobs" -type f -printf '%f\n' | sort) >"$work/stored"
  equal "$(wc -l <"$work/stored")" 2 # the layer and the config; the manifest is in the metadata
  summarize "the CronJob made a backup in a bucket with TLS and a private authority, and the job for restores brought a deleted image back from it"
}

# publish_scanner pushes an image of Trivy to the upstream. It has the database of scan.sh in /seed, and copies that into the
# cache of the chart before Trivy starts, as an update would.
publish_scanner() {
  local files=$work/images/trivy.files
  mkdir -p "$files"/{bin,seed,usr/local/bin}
  cp "$(find "$tools/debian" -type f -path '*bin/busybox')" "$files/bin/"
  cp "$tools/trivy/bin/trivy" "$files/"
  # The build of conda-forge needs no library, but is position-independent: the system's loader starts it.
  cp --parents --dereference "$(ldd /bin/sh | awk '$1 ~ /^\/.*\/ld-/ {print $1}')" "$files"
  cat >"$files/usr/local/bin/trivy" <<'END'
#!/bin/busybox sh
[ -e "$XDG_CACHE_HOME/trivy" ] || /bin/busybox cp -r /seed/.cache/trivy "$XDG_CACHE_HOME/"
exec /trivy "$@"
END
  go_build "$root" -o bin/ ./deploy/test/trivydb
  HOME=$files/seed write_trivy_database "$(date -u +%FT%TZ)"
  chmod -R a+rX "$files"
  chmod a+x "$files/usr/local/bin/trivy"
  write_layout "$work/images/trivy" "$files" '{"Entrypoint":["trivy"]}'
  publish_image "$work/images/trivy" trivy:1
}

# push_vulnerable_app NAME: the robot pushes team/NAME, which has the lodash of CVE-2099-0001.
push_vulnerable_app() {
  local folder=$work/images/$1.files/app/node_modules/lodash
  mkdir -p "$folder"
  say '{"name":"lodash","version":"4.17.20"}' >"$folder/package.json"
  push_app "$1"
}

names_vulnerable_app() { manage vulnerabilities CVE-2099-0001 | grep -F "team/$1"; }

has_watcher_run() { kubectl logs deployment/flotilla-scan -c scan | grep -F 'already scanned'; }

case_scan() {
  need_release
  forget_release # its values change
  publish_scanner
  push_vulnerable_app vulnerable
  kubectl create secret generic scanner "--from-literal=password=$(openssl rand -hex 32)"
  cat >"$work/scan.yaml" <<END
robots:
  - {name: ci, secretFrom: ci-push}
  - {name: scanner, secretFrom: scanner}
scanning: {robot: scanner}
scan:
  enabled: true
  schedule: "0 0 29 2 *"
  images: {trivy: upstream.test/trivy:1}
  repositories: [team/vulnerable]
  env: {TRIVY_SKIP_DB_UPDATE: "true", TRIVY_SKIP_JAVA_DB_UPDATE: "true", TRIVY_OFFLINE_SCAN: "true",
    TRIVY_SKIP_VERSION_CHECK: "true", TRIVY_DISABLE_TELEMETRY: "true"}
END
  upgrade_release -f "$work/scan.yaml"
  # The nodes get the new robot some seconds after Helm has returned, and the first run must not come before that.
  eventually "$timeout" is_scanner_known
  upgrade_release --set 'scan.schedule=* * * * *'
  await_scheduled_run scan
  eventually 60 names_vulnerable_app vulnerable

  upgrade_release --set scan.watch=true
  equal "$(kubectl get cronjob flotilla-scan --ignore-not-found -o name)" ''
  eventually "$timeout" has_watcher_run
  push_vulnerable_app watched
  eventually 120 names_vulnerable_app watched
  kubectl logs deployment/flotilla-scan -c scan | grep -F team/watched@
  summarize "the CronJob ran Trivy as the robot, the Deployment scanned a later push, and \"flotilla vulnerabilities\" names both images"
}

is_scanner_known() {
  local password pod
  password=$(kubectl get secret scanner -o 'jsonpath={.data.password}' | base64 -d)
  for pod in flotilla-{0,1,2}; do
    answers 200 -u "scanner:$password" -H "Accept: $accept" "http://$(pod_address "$pod")/v2/team/vulnerable/manifests/latest" || return
  done
}
