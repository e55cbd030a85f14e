#!/usr/bin/env bash
# Checks the package over the life of a machine with a real systemd: the first hour, reboots, upgrades and the way back, disks, the
# units of the saver and the scanner, and the removal. lib-pages.sh says what is real. SYSTEMD_CASES names the cases to run, and
# UPGRADE_FROM the versions whose settings files must stay. A fleet is upgraded from the last release. The old packages are built
# once. rpm is Debian's, so dnf and SELinux are not covered.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib/lib.sh"
# shellcheck source=deploy/test/lib/lib-s3.sh
source "$root/deploy/test/lib/lib-s3.sh"
# shellcheck source=deploy/test/release/lib-pages.sh
source "$root/deploy/test/release/lib-pages.sh"

upgrading=docs/guides/operate/upgrading.md
settings_files=(/etc/flotilla/{flotilla,scan,bucket-save}.env)
last_version=$(awk -v commit="${releases[-1]}" '$4 == commit { print $2 }' "$root/$upgrading")
read -ra old_versions <<<"${UPGRADE_FROM:-0.8.0 0.9.0 $last_version}"
declare -A old_packages=() # the folder of each old version

# look_up_version VERSION COLUMN: prints the commit (2) or the feature level (3) from the table of upgrading.md.
look_up_version() { awk -F ' *[|] *' -v version="$1" -v column="$2" '$2 == version { print $(column + 1) }' "$root/$upgrading"; }

# says PATTERN COMMAND...: the command prints the pattern, whether it succeeds or not.
says() {
  local output
  output=$("${@:2}" 2>&1) || true
  grep -E -- "$1" <<<"$output" || { say "${*:2} does not say \"$1\", but: $output" && return 1; }
}

# soon COMMAND...: repeats the command until it succeeds, and shows its last failure.
soon() { await 120 "$@" || "$@"; }

# answers MACHINE URL CODE: an upload without a login gets this status, or 000 if nothing listens.
answers() { equal "$(on "$1" curl -ks -m 10 -o /dev/null -w '%{http_code}' -X POST "$2/v2/app/blobs/uploads/")" "$3"; }

# describe_settings MACHINE...: prints the owner, mode and hash of each settings file. The hash leaves out the comment that the RPM
# package adds to a file without settings.
describe_settings() {
  local name file
  for name; do
    on "$name" stat -c '%N %U:%G %a' "${settings_files[@]}"
    for file in "${settings_files[@]}"; do on "$name" grep -vxF '# rpm keeps this file as it is.' "$file" | sha256sum; done
  done
}

# runs_version VERSION MACHINE...: the service's process, and not only the installed program, has that version.
runs_version() {
  local name process
  for name in "${@:2}"; do
    process=$(on "$name" systemctl show --value --property MainPID flotilla) || return
    equal "$(on "$name" "/proc/$process/exe" version --json | jq -r .version)" "$1" || return
  done
}

# write_override MACHINE UNIT NUMBER: saves that ini block of getting-started.md, as "systemctl edit" does.
write_override() {
  on "$1" mkdir -p "/etc/systemd/system/$2.service.d"
  print_block docs/guides/getting-started.md ini "$3" | on "$1" tee "/etc/systemd/system/$2.service.d/override.conf"
  on "$1" systemctl daemon-reload
}

# boot_single_node: boots the machine a with the package, and with the file of a mesh of one node in its home.
boot_single_node() {
  registry=(a)
  boot_machines a "$@"
  on a apt install -y "$deb"
  type_on a 'flotilla init registry.example a.example'
}

# push_as_admin MACHINE LAYOUT IMAGE: the machine's shell is in the directory with admin.password.
push_as_admin() {
  type_on "$1" "skopeo copy --quiet --dest-tls-verify=false --dest-creds admin:\$(cat admin.password) oci:$work/$2:v1 docker://registry.example/$3"
}

# check_first_release: the centre and the shop serve what thin-links.md has released, and only to those who may pull it.
check_first_release() {
  local name
  soon holds '[.members[].state] == ["up", "up", "up"]' status
  for name in "${registry[@]}"; do soon answers workstation "https://$name.example" 401; done
  soon type_on workstation 'docker pull registry.example/pos/till:stable'
  soon type_on shop-1 'docker pull 127.0.0.1:5000/pos/till:stable'
  answers workstation http://shop-1.example:5000 000
}

case_first-hour() {
  local machines=(hq-{1,2,3} shop-1)
  boot_centre shop-1 shop-2
  start_docker shop-1
  run_page docs/guides/thin-links.md '## 5. Cut a link'
  check_first_release

  reboot_machines "${machines[@]}"
  check_first_release
  cut_power "${machines[@]}"
  power_on "${machines[@]}"
  check_first_release

  # A shop needs no centre to boot.
  cut_power hq-{1,2,3}
  reboot_machines shop-1
  soon check_pull shop-1 127.0.0.1:5000/pos/till:stable alpine
  findings+="; pulls after a reboot, a power cut, and a boot without the centre"
}

# run_step PATTERN: runs the block of upgrading.md with that line.
run_step() {
  local block
  block=$(find_block "$upgrading" "$1")
  run_where_printed "$block"
}

# check_fleet VERSION LAYOUT: the centre and the shop run that version, keep strangers out, and pass on a new release.
check_fleet() {
  local name
  runs_version "$1" "${registry[@]}" shop-1
  for name in "${registry[@]}"; do answers workstation "https://$name.example" 401; done
  answers workstation http://shop-1.example:5000 000
  push_as_admin workstation "$2" pos/till:stable
  type_on workstation 'flotilla where pos/till:stable --site shop-1 --wait 3m'
  check_pull shop-1 127.0.0.1:5000/pos/till:stable "$2"
}

# lists_sites_behind NAMES: the page's command prints these sites.
lists_sites_behind() { equal "$(run_block hq-1 "$(find_block "$upgrading" '^flotilla edge list')" 2>/dev/null | cut -f 1)" "$1"; }

# run_at_site PATTERN: runs a block for nodes at the shop, with the site's URL.
run_at_site() {
  sed 's|https://127.0.0.1/|http://127.0.0.1:5000/|' "$(find_block "$upgrading" "$1")" >"$lab/at-site"
  run_block shop-1 "$lab/at-site"
}

# set_up_fleet VERSION: starts a centre and a shop with that version.
set_up_fleet() {
  local name
  for name in workstation "${registry[@]}" shop-1; do
    cp "${old_packages[$1]}"/flotilla_*.deb "$lab/$name/home/flotilla-old.deb"
    ln -s "$deb" "$lab/$name/home/flotilla.deb"
    type_on "$name" 'apt install -y ./flotilla-old.deb && apt-mark hold flotilla'
  done

  type_on workstation 'flotilla init registry.example hq-{1,2,3}.example'
  for name in "${registry[@]}"; do on "$name" flotilla install --start "$lab/workstation/home/$name.flotilla"; done
  soon type_on workstation 'flotilla login https://registry.example --ca ca.crt --username admin --password-stdin <admin.password'
  type_on workstation "flotilla edge add shop-1 --allow 'pos/**' --file shop-1.flotilla"
  on shop-1 flotilla install --start "$lab/workstation/home/shop-1.flotilla"
  type_on workstation "flotilla pin add --site shop-1 --repo 'pos/**' --tag stable"
}

# upgrade_fleet VERSION: follows upgrading.md from that version: up, back, up again, and to the end.
upgrade_fleet() {
  local level before new machines=(hq-{1,2,3} shop-1)
  new=$("$flotilla" version --json | jq -r .version)
  level=$(look_up_version "$1" 3)
  registry=(hq-{1,2,3})
  boot_machines workstation "${machines[@]}"
  set_up_fleet "$1"
  check_fleet "v$1" alpine

  # The page's example is for the last release.
  equal "$(grep -o 'FLOTILLA_FEATURE_LEVEL=[0-9][0-9]*' "$root/$upgrading" | sort -u)" "FLOTILLA_FEATURE_LEVEL=$level"

  soon on hq-1 flotilla status
  run_step '^echo FLOTILLA_FEATURE_LEVEL='
  before=$(describe_settings "${registry[@]}")
  run_page "$upgrading" '## Going back'
  soon lists_sites_behind shop-1
  run_step '^# On shop-1'
  soon lists_sites_behind ''
  check_fleet "$new" busybox
  equal "$(describe_settings "${registry[@]}")" "$before"

  before=$(describe_settings "${machines[@]}")
  run_at_site --allow-downgrades
  run_step --allow-downgrades
  check_pull shop-1 127.0.0.1:5000/pos/till:stable busybox
  check_fleet "v$1" alpine
  equal "$(describe_settings "${machines[@]}")" "$before"

  run_step '^apt install .* ./flotilla.deb'
  run_at_site '^apt install .* ./flotilla.deb'
  equal "$(describe_settings "${machines[@]}")" "$before"
  run_step '^sed .*FLOTILLA_FEATURE_LEVEL'
  run_at_site '^sed .*FLOTILLA_FEATURE_LEVEL'
  check_fleet "$new" busybox
  soon holds 'all(.members[]; .levelHeld | not)' status
  findings+="; $1, up, back, and up again"
}

# install_package FORMAT FOLDER [old]: installs without a terminal. With "old", it uses the command of upgrading.md for going back.
install_package() {
  local command
  local -A architecture=([deb]=amd64 [rpm]=x86_64)
  cp "$2"/flotilla*"${architecture[$1]}.$1" "$lab/a/home/flotilla${3:+-$3}.$1"
  case $1-${3:-} in
    deb-) command=$(grep -m 1 '^apt install .* ./flotilla.deb' "$root/$upgrading") ;;
    deb-old) command=$(grep '^apt install .* ./flotilla-old.deb' "$root/$upgrading") ;;
    rpm-) command=$(grep -o 'rpm -U [^`]*flotilla.rpm' "$root/$upgrading") ;;
    rpm-old) command=$(grep -o 'rpm -U [^`]*flotilla-old.rpm' "$root/$upgrading") ;;
  esac

  # Debian's rpm has an empty database, so it finds no dependency.
  [[ $1 == deb ]] || command+=' --nodeps'
  type_on a "$command"
}

remove_package() {
  if [[ $1 == deb ]]; then on a apt purge -y flotilla; else on a rpm -e flotilla; fi
}

# edit_settings: each settings file differs from its example in another way. One of them only has another owner and mode.
edit_settings() {
  type_on a 'cd /etc/flotilla
    echo FLOTILLA_LISTEN=127.0.0.1:5000 >>flotilla.env
    chown root:flotilla flotilla.env && chmod 0640 flotilla.env
    if [ -e scan.env ]; then chown daemon:adm scan.env && chmod 0440 scan.env; fi
    if [ -e bucket-save.env ]; then echo AWS_ACCESS_KEY_ID=key >>bucket-save.env; fi
    cd'
}

# keep_settings FORMAT: from each old version and from a first installation, edited or not, no change of version touches a settings file.
keep_settings() {
  local version first edit before step settings_files
  boot_machines a
  for version in "${old_versions[@]}"; do
    # Early versions have fewer files.
    mapfile -t settings_files < <(dpkg-deb --info "${old_packages[$version]}"/flotilla_*.deb conffiles)
    for first in "${old_packages[$version]}" "$packages"; do
      for edit in true edit_settings; do
        say "== $version, first $first, $edit"
        install_package "$1" "$first"
        if [[ $first == "$packages" ]]; then
          equal "$(on a stat -c %U:%a /etc/flotilla/{flotilla,scan,bucket-save}.env | xargs)" 'root:644 root:600 root:600'
        fi
        "$edit"
        before=$(describe_settings a)

        for step in up back up; do
          if [[ $step == back ]]; then
            install_package "$1" "${old_packages[$version]}" old
            says "^flotilla v$version " on a flotilla version
          elif ! on a cmp -s /usr/bin/flotilla "$flotilla"; then
            install_package "$1" "$packages"
            on a cmp /usr/bin/flotilla "$flotilla"
          fi
          equal "$(describe_settings a)" "$before"
        done

        remove_package "$1"
        if [[ $1-$edit == rpm-edit_settings ]]; then
          on a grep -x FLOTILLA_LISTEN=127.0.0.1:5000 /etc/flotilla/flotilla.env.rpmsave
          equal "$(on a stat -c %G:%a /etc/flotilla/flotilla.env.rpmsave)" flotilla:640
        fi
        on a find /etc -path '/etc/flotilla/*.env.rpm*' -delete
        equal "$(on a find /etc -path '/etc/flotilla/*')" ''
      done
    done
  done
  findings+="; content, owner and mode kept to and from ${old_versions[*]}"
}

case_settings-deb() { keep_settings deb; }
case_settings-rpm() { keep_settings rpm; }

# A machine on which the upgrade from 0.8.0 to 0.9.0 has stopped at dpkg's question takes this version.
case_interrupted-upgrade() {
  local before
  boot_machines a
  install_package deb "$(package_commit 30795c2 0.8.0)"
  edit_settings
  on a systemctl enable --now flotilla
  before=$(describe_settings a)
  says 'end of file on stdin at conffile prompt' install_package deb "$(package_commit 96bbd00 0.9.0)"

  install_package deb "$packages"
  equal "$(describe_settings a)" "$before"
  equal "$(on a dpkg --audit)" ''
  runs_version "$("$flotilla" version --json | jq -r .version)" a
}

# The purge deletes the keys that "flotilla install" wrote, and no others. The machine's file then brings the node back with its images.
case_purge() {
  boot_single_node
  type_on a 'flotilla install --start a.flotilla'
  soon push_as_admin a alpine app:v1
  on a tee -a /etc/flotilla/tls.crt <<<'# edited'
  says '/etc/flotilla/tls.crt is still there' remove_package deb
  equal "$(on a ls /etc/flotilla | xargs)" 'installed.json tls.crt'
  answers a https://127.0.0.1 000

  on a apt install -y "$deb"
  type_on a 'flotilla install --start a.flotilla'
  soon check_pull a registry.example/app:v1 alpine --src-creds "admin:$(<"$lab/a/home/admin.password")"
  answers a https://127.0.0.1 401
}

# boot_with_disk POINT STATE: reboots the machine a with a disk in fstab that "works" or "fails".
boot_with_disk() {
  local entry="$lab/drive $1 none bind,nofail 0 0"
  [[ $2 == works ]] || entry="tmpfs $1 tmpfs no-such-option,nofail 0 0"
  on a tee /etc/fstab <<<"$entry"
  reboot_machines a
}

# lose_disk POINT MESSAGE: without its disk, the node says why it does not start, and creates no mesh. With the disk, it is back.
lose_disk() {
  boot_with_disk "$1" fails
  soon says "$2" on a journalctl --unit flotilla --since "@$(on a stat -c %Y /run/systemd/system)"
  answers a http://127.0.0.1:5000 000
  equal "$(on a find "$1" -name 'node.*' -o -name 'mesh.secret*')" ''
  boot_with_disk "$1" works
  soon answers a http://127.0.0.1:5000 401
}

case_missing-disk() {
  boot_machines a
  on a apt install -y "$deb"
  on a install -d -o flotilla -g flotilla -m 0700 "$lab/drive" /srv/registry
  boot_with_disk /var/lib/flotilla works
  on a systemctl enable --now flotilla
  soon type_on a "flotilla user add ann --admin --password-stdin <<<'a password of ann'"
  lose_disk /var/lib/flotilla 'Dependency failed'

  on a tee -a /etc/flotilla/flotilla.env <<<FLOTILLA_DATA=/srv/registry
  write_override a flotilla 1
  lose_disk /srv/registry 'Dependency failed'

  # Without this line, only the node's own guard is left.
  on a sed -i /^RequiresMountsFor=/d /etc/systemd/system/flotilla.service.d/override.conf
  lose_disk /srv/registry 'nothing is mounted at /srv/registry'
  findings+="; no new mesh in three set-ups"
}

# A new file system belongs to root, and has a lost+found.
case_new-disk() {
  boot_single_node
  on a install -d -m 0755 "$lab/drive"
  on a install -d -m 0700 "$lab/drive/lost+found"
  boot_with_disk /var/lib/flotilla works
  on a flotilla config validate --strict /etc/flotilla/flotilla.env
  type_on a 'flotilla install --start a.flotilla'
  soon push_as_admin a alpine app:v1
  reboot_machines a
  soon check_pull a registry.example/app:v1 alpine --src-creds "admin:$(<"$lab/a/home/admin.password")"
}

# "install --start" says why a machine does not work, and fails if waiting cannot help.
case_cannot-work() {
  local name status=0
  boot_single_node till01 b
  type_on a 'flotilla install --start a.flotilla'
  soon type_on a "flotilla edge token add shops --names 'shop-*' --uses 9 --allow 'pos/**' --file shops.flotilla \
    --server https://registry.example --ca ca.crt"
  for name in till01 b; do on "$name" apt install -y "$deb"; done

  on till01 flotilla install --start "$lab/a/home/shops.flotilla" >"$lab/refusal" 2>&1 || status=$?
  says 'is for sites named shop-.*, not for till01' cat "$lab/refusal"
  equal "$status" 1

  # The other node of this mesh does not exist.
  type_on b 'flotilla init other.example b.example absent=10.77.0.99'
  type_on b 'flotilla install --start b.flotilla' >"$lab/waiting" 2>&1
  says 'wait.*absent' cat "$lab/waiting"
}

# start_bucket: runs MinIO on the machine a, and gives its key to the node and the saver, as bucket.md says.
start_bucket() {
  local file
  cp "$(command -v "$MINIO")" "$lab/minio"
  spawn minio on a env MINIO_ROOT_USER=key MINIO_ROOT_PASSWORD=long-secret MINIO_BROWSER=off MINIO_UPDATE=off \
    "$lab/minio" server --address 127.0.0.1:9000 /srv/minio
  soon on a curl -sSf -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u key:long-secret -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
    http://127.0.0.1:9000/layers

  on a chmod 0600 /etc/flotilla/flotilla.env
  for file in flotilla.env bucket-save.env; do
    on a tee -a "/etc/flotilla/$file" <<<$'AWS_ACCESS_KEY_ID=key\nAWS_SECRET_ACCESS_KEY=long-secret'
  done
  on a sed -Ei 's/^#(FLOTILLA_(SERVER|CA)=)/\1/' /etc/flotilla/bucket-save.env
  on a tee -a /etc/flotilla/bucket-save.env <<<'SAVE_FLAGS=--every 10s'
  on a systemctl restart flotilla
  say 'bucket: {url: s3://layers/registry, endpoint: "http://127.0.0.1:9000"}' >"$lab/bucket.yaml"
  soon on a flotilla apply -f "$lab/bucket.yaml"
}

# start_scans: sets up the robot and the timer of scanning.md. The stand-in for Trivy finds one vulnerability in each image.
start_scans() {
  local page=docs/guides/images/scanning.md name digest
  on a install "$root/deploy/test/lib/fake-trivy.sh" /usr/local/bin/trivy
  on a tee -a /etc/flotilla/scan.env <<<TRIVY_REPORTS=/srv/reports
  on a mkdir /srv/reports
  for name in alpine busybox; do
    digest=$(jq -r '.manifests[0].digest' "$work/$name/index.json")
    jq -n --arg name "$name" '{SchemaVersion: 2, Metadata: {OS: {Family: "alpine", Name: "3.20.0"}}, Results: [{Class: "os-pkgs",
      Vulnerabilities: [{VulnerabilityID: "CVE-2099-0001", PkgName: $name, InstalledVersion: "1.0", Severity: "HIGH"}]}]}' |
      on a tee "/srv/reports/$digest"
  done

  print_block "$page" yaml 1 >"$lab/scanning.yaml"
  type_on a "flotilla robot add scanner >scan.secret && flotilla apply -f $lab/scanning.yaml"
  run_block a "$(find_block "$page" flotilla-scan.timer)"
}

# The saver and the scanner reach a node on port 443 whose settings only root can read, also after its data directory has moved.
case_units() {
  local process units=(flotilla flotilla-bucket-save flotilla-scan-watch) unit
  boot_single_node
  type_on a 'flotilla install --start a.flotilla'
  soon push_as_admin a alpine first:v1
  start_bucket
  on a systemctl enable --now flotilla-bucket-save
  soon says '^saved +2 blobs' on a flotilla bucket status

  # The timer would start this unit within minutes.
  start_scans
  on a systemctl start flotilla-scan
  says 'first.*v1' on a flotilla vulnerabilities CVE-2099-0001

  on a systemctl disable --now flotilla-scan.timer
  on a systemctl stop flotilla-bucket-save flotilla
  on a install -d -o flotilla -g flotilla -m 0700 /srv/registry
  on a sh -c 'mv /var/lib/flotilla/* /srv/registry/ && echo FLOTILLA_DATA=/srv/registry >>/etc/flotilla/flotilla.env'
  write_override a flotilla 1
  write_override a flotilla-bucket-save 2
  on a systemctl start flotilla
  on a systemctl enable --now flotilla-scan-watch
  soon push_as_admin a busybox second:v1
  on a systemctl start flotilla-bucket-save
  soon says '^saved +([4-9]|[0-9]{2,}) blobs' on a flotilla bucket status
  soon says 'second.*v1' on a flotilla vulnerabilities CVE-2099-0001

  # An upgrade leaves no process of the replaced program.
  on a apt install -y --reinstall "$deb"
  for unit in "${units[@]}"; do
    process=$(on a systemctl show --value --property MainPID "$unit")
    equal "$(on a readlink "/proc/$process/exe")" /usr/bin/flotilla
  done
  findings+="; saved and scanned before and after the move of the data directory"
}

read -ra cases <<<"${SYSTEMD_CASES:-first-hour upgrades settings-deb settings-rpm interrupted-upgrade purge missing-disk new-disk cannot-work units}"
for name in "${cases[@]}"; do [[ $name == upgrades ]] || declare -F "case_$name" >/dev/null || die "there is no case $name"; done
((EUID == 0)) || { say "systemd: SKIPPED: needs root" && exit 0; }
[[ -n $last_version ]] || die "$upgrading lists no release with the commit ${releases[-1]}"
prepare_pages
[[ " ${cases[*]} " != *' units '* ]] || install_minio
for version in "${old_versions[@]}" "$last_version"; do
  commit=$(look_up_version "$version" 2)
  [[ -n $commit ]] || die "$upgrading lists no release $version"
  old_packages[$version]=$(package_commit "$commit" "$version")
done

for name in "${cases[@]}"; do
  if [[ $name == upgrades ]]; then
    try "upgrade-$last_version" run_case "upgrade-$last_version" upgrade_fleet "$last_version"
  else
    try "$name" run_case "$name" "case_$name"
  fi
done
say "systemd: $passed passed, $failed failed"
((failed == 0))
