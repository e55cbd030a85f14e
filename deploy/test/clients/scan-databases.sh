# shellcheck shell=bash disable=SC2154
# Writes small databases for scan.sh. Both have CVE-2099-0001 in lodash, CVE-2099-0002 in musl of Alpine 3.90, and
# CVE-2099-0003 in openssl of Debian 90. The first one has an escape sequence and HTML in its title. Those releases are made up,
# because real ones reach their end of life, as Alpine 3.12 has. CVE-2099-0010 is in openssl of both Alpines, and for Trivy in
# an advisory of SUSE.

title='pollutes \u001b[2J<script>prototypes'

# write_trivy_database DATE
write_trivy_database() {
  local folder=$HOME/.cache/trivy/db
  mkdir -p "$folder"
  "$root/bin/trivydb" "$folder/trivy.db" <<EOF
npm::test|lodash|CVE-2099-0001|{"VulnerableVersions":["<4.17.21"],"PatchedVersions":["4.17.21"]}
alpine 3.90|musl|CVE-2099-0002|{"FixedVersion":"1.2.5-r1"}
debian 90|openssl|CVE-2099-0003|{"FixedVersion":"3.0.11-1","VendorIDs":["DSA-9999-1"]}
alpine 3.90|openssl|CVE-2099-0010|{"FixedVersion":"3.3.2-r0"}
alpine 3.12|openssl|CVE-2099-0010|{"FixedVersion":"1.1.1k-r0"}
SUSE Linux Enterprise 15.90|libopenssl3|SUSE-SU-2099:0001-1|{"FixedVersion":"3.1.4-150600.9.1"}
Red Hat CPE|repository|rhel-10-for-x86_64-baseos-rpms|[2]
vulnerability|SUSE-SU-2099:0001-1|{"Severity":"CRITICAL","Description":"- CVE-2099-0010: fixed"}
vulnerability|CVE-2099-0010|{"Severity":"CRITICAL"}
vulnerability|CVE-2099-0001|{"Severity":"CRITICAL","Title":"$title"}
vulnerability|CVE-2099-0002|{"Severity":"HIGH"}
vulnerability|CVE-2099-0003|{"Severity":"HIGH"}
EOF
  jq -n --arg at "$1" '{Version: 2, UpdatedAt: $at, NextUpdate: $at, DownloadedAt: $at}' >"$folder/metadata.json"
}

# write_grype_database DATE: as in the real one, the finding in lodash is a GHSA, and the CVE is its alias.
write_grype_database() {
  rm -f "$work/vulnerability.db"
  sqlite3 "$work/vulnerability.db" <<EOF
CREATE TABLE db_metadata (build_timestamp datetime NOT NULL, model integer NOT NULL, revision integer NOT NULL, addition integer NOT NULL);
INSERT INTO db_metadata VALUES ('$1', 6, 1, 4);
CREATE TABLE providers (id text PRIMARY KEY, date_captured datetime);
INSERT INTO providers VALUES ('github', '$1'), ('alpine', '$1'), ('debian', '$1');
CREATE TABLE packages (id integer PRIMARY KEY, ecosystem text, name text);
INSERT INTO packages VALUES (1, 'npm', 'lodash'), (2, 'apk', 'musl'), (3, 'deb', 'openssl'), (4, 'apk', 'openssl');
CREATE TABLE operating_systems (
  id integer PRIMARY KEY, name text, release_id text, major_version text, minor_version text, channel text, eol_date datetime);
INSERT INTO operating_systems VALUES
  (1, 'alpine', 'alpine', '3', '90', '', NULL), (2, 'debian', 'debian', '90', '', '', NULL), (3, 'alpine', 'alpine', '3', '12', '', '2022-05-01T00:00:00Z');
CREATE TABLE blobs (id integer PRIMARY KEY, value text NOT NULL);
INSERT INTO blobs VALUES
  (1, '{"id":"GHSA-2222-3333-4444","description":"$title","aliases":["CVE-2099-0001"],"severities":[{"scheme":"CHML","value":"critical"}]}'),
  (2, '{"cves":["CVE-2099-0001"],"ranges":[{"version":{"type":"npm","constraint":"<4.17.21"},"fix":{"version":"4.17.21","state":"fixed"}}]}'),
  (3, '{"id":"CVE-2099-0002","severities":[{"scheme":"CHML","value":"high"}]}'),
  (4, '{"ranges":[{"version":{"type":"apk","constraint":"<1.2.5-r1"},"fix":{"version":"1.2.5-r1","state":"fixed"}}]}'),
  (5, '{"id":"CVE-2099-0003","severities":[{"scheme":"CHML","value":"high"}]}'),
  (6, '{"ranges":[{"version":{"type":"dpkg","constraint":"<3.0.11-1"},"fix":{"version":"3.0.11-1","state":"fixed",
    "detail":{"references":[{"id":"DSA-9999-1","url":"https://advisories.example/DSA-9999-1"}]}}}]}'),
  (7, '{"id":"CVE-2099-0010","severities":[{"scheme":"CHML","value":"critical"}]}'),
  (8, '{"ranges":[{"version":{"type":"apk","constraint":"<3.3.2-r0"},"fix":{"version":"3.3.2-r0","state":"fixed"}}]}'),
  (9, '{"ranges":[{"version":{"type":"apk","constraint":"<1.1.1k-r0"},"fix":{"version":"1.1.1k-r0","state":"fixed"}}]}');
CREATE TABLE vulnerability_handles (id integer PRIMARY KEY, name text NOT NULL, status text NOT NULL, provider_id text NOT NULL, blob_id integer);
INSERT INTO vulnerability_handles VALUES
  (1, 'GHSA-2222-3333-4444', 'active', 'github', 1), (2, 'CVE-2099-0002', 'active', 'alpine', 3), (3, 'CVE-2099-0003', 'active', 'debian', 5),
  (4, 'CVE-2099-0010', 'active', 'alpine', 7);
CREATE TABLE affected_package_handles (
  id integer PRIMARY KEY, vulnerability_id integer NOT NULL, operating_system_id integer, package_id integer, blob_id integer);
INSERT INTO affected_package_handles VALUES (1, 1, NULL, 1, 2), (2, 2, 1, 2, 4), (3, 3, 2, 3, 6), (4, 4, 1, 4, 8), (5, 4, 3, 4, 9);
EOF
  grype db import "$work/vulnerability.db"
}
