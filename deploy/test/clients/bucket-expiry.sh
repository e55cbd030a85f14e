# shellcheck shell=bash disable=SC2154,SC2034,SC2119,SC2120 # variables of lib.sh and bucket.sh; optional arguments
# Cases of bucket.sh: lifecycle rules, and keys with the guide's policies.

expiry='<Expiration><Days>30</Days></Expiration>'

# set_rule XML [STATUS]: gives the bucket one lifecycle rule.
set_rule() {
  configure_bucket lifecycle "<LifecycleConfiguration><Rule><ID>monthly</ID><Status>${2:-Enabled}</Status>$1</Rule></LifecycleConfiguration>"
}

remove_rule() { ask_server "${folder%%/*}?lifecycle=" -X DELETE; }

print_filter() { say "<Filter><Prefix>$1</Prefix></Filter>"; }

# check_expiry COMMAND...: the command makes the objects expire. The next save finds that, and the disks keep all layers
# until the first save without it.
check_expiry() {
  use_own_bucket
  start_nodes 1
  fill_bucket app:v1
  evict app:v1
  "$@"
  push app:v2
  expect any . run bucket save
  retry 20 expect 1 'lifecycle rule' run status
  retry 90 has_copies 1 app:v1
  restart_nodes
  expect any . run bucket save
  expect 1 'lifecycle rule' run bucket status
  retry 60 has_alert
  try_evicting
  has_copies 1 app:v1 app:v2
  set_fault none
  remove_rule
  run bucket save
  await_health
  expect 0 '^lifecycle +no rules' run bucket status
  evict app:v1 app:v2
  pull app:v1 app:v2
}

# A rule is added later, to save money (pytorch/ci-infra#504).
case_expiry_rule() { check_expiry set_rule "$(print_filter '')$expiry"; }

case_expiry_at_google() { check_expiry set_fault expiring-at-google; }

# Google's form of a rule counts. Rules that cannot be read are named as unknown, and fail no command.
case_unknown_rules() {
  start_nodes 1
  fill_bucket app:v1
  set_fault rule-at-google
  expect 0 'lifecycle rule' run bucket save
  expect 1 'lifecycle rule' run bucket status
  set_fault none
  run bucket save
  set_fault rules-denied
  expect 0 'could not be checked.*AccessDenied' run bucket save
  expect 0 '^lifecycle +unknown.*AccessDenied' run bucket status
  expect any '^unknown.*lifecycle' run doctor
  await_health
}

# Ceph announces a rule for noncurrent versions for current objects too (ceph/ceph#69642). A node meets it before the hourly save.
case_announced_noncurrent() {
  start_nodes 1
  fill_bucket app:v1
  start_saver watcher --watch
  set_fault noncurrent-at-ceph
  evict app:v1
  await_health
  expect 0 '^lifecycle +checked: no rule' run bucket status
  expect 1 '^0$' grep -c warning "$work/watcher.log"
  pull app:v1
}

# count_expiring_files: SeaweedFS shows an object's expiry only in its shell.
count_expiring_files() {
  rclone lsf -R --files-only --include '/{blobs/**,*.json}' "$store:$folder" | sed "s|^|fs.meta.cat /buckets/$folder/|" >"$work/commands"
  tell_seaweedfs "$(<"$work/commands")" | grep -cE '"ttlSec": +[1-9]' || true
}

# On SeaweedFS, an object's expiry outlasts the rule (seaweedfs/seaweedfs#11183). Nothing is ok until no object has one.
case_lasting_expiry() {
  use_own_bucket
  start_nodes 1
  make_layer app:v1 12M
  fill_bucket app:v1
  set_rule "$(print_filter '')$expiry"
  fill_bucket app:v2
  set_rule "$(print_filter logs/)$expiry"
  fill_bucket app:v3
  if [[ $store == seaweedfs ]]; then
    equal "$(count_expiring_files)" 7
    expect 0 'whole lifecycle configuration' run bucket save
    expect 1 'lifecycle rule' run bucket status
    remove_rule
    run bucket save
    equal "$(count_expiring_files)" 0
  fi
  await_health
  evict app:v{1..3}
  pull app:v{1..3}
}

# No save runs, so a node finds the expiry when it is about to evict.
case_expiring() {
  start_nodes 1
  fill_bucket app:v1
  set_fault expiring app:v1
  try_evicting
  has_copies 1 app:v1
  retry 30 expect 1 'lifecycle rule' run bucket status
  set_fault none
  run bucket save
  await_health
  evict app:v1
}

# expect_rule harmless|harmful XML [STATUS]: what an idle save makes of the rule.
expect_rule() {
  say "a $1 rule: ${*:2}"
  set_rule "${@:2}"
  expect any . run bucket save
  if [[ $1 == harmful ]]; then
    retry 20 expect 1 'lifecycle rule' run bucket status
    remove_rule
    run bucket save
  fi
  retry 20 expect 0 '^lifecycle +(no rules|checked|unknown: .*GetLifecycleConfiguration)' run bucket status
}

# Rules for old versions (usdigitalresponse/usdr-gost#1808) or delete markers (hashicorp/terraform-provider-aws#4241) take
# no layer. Those with the obsolete field Prefix (s3tools/s3cmd#1247) or a part of a name (ovh/public-cloud-roadmap#1156) do.
case_rule_forms() {
  use_own_bucket
  start_nodes 1
  fill_bucket app:v1
  expect_rule harmless "$(print_filter '')$expiry" Disabled
  expect_rule harmless "$(print_filter registry-logs/)$expiry"
  # Garage has neither tags nor versions, and takes a prefix only from a filter.
  if [[ $store != garage ]]; then
    expect_rule harmless "<Prefix>logs/</Prefix>$expiry"
    expect_rule harmless "<Filter><Tag><Key>temporary</Key><Value>yes</Value></Tag></Filter>$expiry"
    expect_rule harmless "$(print_filter '')<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>"
    expect_rule harmless "$(print_filter '')<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
  fi
  expect_rule harmful "<Prefix></Prefix>$expiry"
  expect_rule harmful "$(print_filter reg)$expiry"
  expect_rule harmful "$(print_filter "registry/$(object_of app:v1 | cut -c -14)")$expiry"
  expect_rule harmful "<Filter><And><Prefix>registry/</Prefix><ObjectSizeGreaterThan>1000000</ObjectSizeGreaterThan></And></Filter>$expiry"
  expect_rule harmful "$(print_filter '')<Expiration><Date>2100-01-01T00:00:00Z</Date></Expiration>"
}

# The policies of 0.8.0 suffice to save, repair, prune and move. With the guide's, the saver also finds a rule that no header announces.
case_policies() {
  local saver_key
  use_own_bucket layers
  create_key reader_key node
  create_key saver_key earlier-saver
  export "${saver_key[@]}"
  start_nodes 1
  make_layer app:v1 12M
  fill_bucket app:v1 old:v1
  expect 1 AccessDenied as_reader run bucket save
  damage_files app:v1
  run bucket save --verify
  delete_repository old
  expect 0 deleted run bucket save --keep-for 0s --no-clones
  sed -i '/lifecycle rules could not be checked/d' "$work/output" # this key may not read them
  reject_output warning
  evict app:v1
  start_proxy
  apply_bucket '' --yes
  pull app:v1
  await_health

  expect_rule harmful "$(print_filter '')$expiry"
  create_key saver_key saver
  export "${saver_key[@]}"
  expect_rule harmful "$(print_filter registry/blobs/)$expiry"
}
