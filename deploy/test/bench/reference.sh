# shellcheck shell=bash disable=SC2154 # sourced after lib.sh
# The registry that the benchmarks compare with.

# reference_start: the reference registry with a file system below it, deletes on, and nothing that costs it time.
# With the scheme https, it uses $work/server.crt, and requires a login from $work/htpasswd unless $reference_is_open is set.
reference_start() {
  local tls='' auth=''
  if [[ $scheme == https ]]; then
    tls=", tls: {certificate: $work/server.crt, key: $work/server.key}"
    [[ -n ${reference_is_open:-} ]] || auth="auth: {htpasswd: {realm: bench, path: $work/htpasswd}}"
  fi
  free_port && reference=127.0.0.1:$port
  cat >"$work/reference.yml" <<END
version: 0.1
log: {accesslog: {disabled: true}, level: error}
storage:
  filesystem: {rootdirectory: $work/reference}
  delete: {enabled: true}
  cache: {blobdescriptor: inmemory}
http: {addr: "$reference", secret: bench$tls}
$auth
END
  OTEL_TRACES_EXPORTER=none spawn reference registry serve "$work/reference.yml"
}
