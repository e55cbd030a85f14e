package scan

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

// installScript makes a shell script the scanner of that name.
func installScript(t *testing.T, name, script string, timeout time.Duration) *scanner {
	dir := t.TempDir()
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Setenv("DOCKER_CONFIG", dir)
	wantError(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script), 0o700), "<nil>")
	wantError(t, os.WriteFile(filepath.Join(dir, "config.json"), []byte(`{"auths":{"db.test":{"auth":"YTpi"}}}`), 0o600), "<nil>")
	access := registryAccess{host: formatHost(&url.URL{Scheme: "https", Host: "mesh"}), account: "scanner", password: "hidden,word"}
	s, err := newScanner(name, access, t.TempDir(), timeout)
	wantError(t, err, "<nil>")
	s.warn = func(err error) { t.Error(err) }
	return s
}

func TestFailingScanners(t *testing.T) {
	for _, row := range []struct {
		script, want string
		timeout      time.Duration
	}{
		{`echo '{"matches":['`, "report is damaged", time.Hour},
		{`echo '{}'`, "unknown format", time.Hour},
		{`kill -9 $$`, "signal: killed", time.Hour},
		{`printf 'INFO a\n1 FATAL \033[31mno space\nleft' >&2; exit 1`, "(exit status 1): no space left", time.Hour},
		{`sleep 3600 & wait`, "raise --timeout", 50 * time.Millisecond},
	} {
		for _, name := range []string{"trivy", "grype"} {
			s := installScript(t, name, `: >"$TMPDIR/layer"; `+row.script, row.timeout)
			_, _, err := s.scan(t.Context(), admin.ScanTarget{})
			wantError(t, err, row.want)
			if left, _ := filepath.Glob(s.dir + "/tmp*"); left != nil {
				t.Errorf("%s leaves %s", row.script, left)
			}
		}
	}
}

func TestOversizedReports(t *testing.T) {
	for name, script := range map[string]string{"trivy": `cat /dev/zero`, "grype": `truncate -s 1G "${2##*=}"; echo '{"matches":[]}'`} {
		_, _, err := installScript(t, name, script, time.Hour).scan(t.Context(), admin.ScanTarget{})
		wantError(t, err, "larger than 256 MiB")
	}
}

func TestReports(t *testing.T) {
	want := []scanresult.Finding{{ID: "GHSA-1", Aliases: []string{"CVE-1"}, Severity: "low", Package: "p", Installed: "1", Fixed: "2", Title: "t"}}
	for name, script := range map[string]string{
		"trivy": `case "$*" in
			version*) echo '{"Version":"1","VulnerabilityDB":{"UpdatedAt":"2023-01-01T00:00:00Z"}}';;
			sbom*) echo '{"SchemaVersion":2}';;
			image*memory*) echo '{"SchemaVersion":2,"Metadata":{"OS":{"Family":"alpine","Name":"3"}},"Results":[{"Class":"os-pkgs",
				"Packages":[{}],"Vulnerabilities":[{"VulnerabilityID":"GHSA-1","VendorIDs":["CVE-1"],"Severity":"low",
				"PkgName":"p","InstalledVersion":"1","FixedVersion":"2","Title":"t"}]}]}';;
			*) echo 'cache may be in use by another process: timeout' >&2; exit 1; esac`,
		"grype": `case $1 in
			registry:*) echo '{"components":[{"purl":"pkg:apk/alpine/p@1"}]}' >"${2##*=}"
				echo '{"distro":{"name":"alpine","version":"3"},"matches":[{"artifact":{"name":"p","version":"1"},
				"vulnerability":{"id":"GHSA-1","namespace":"alpine:distro:alpine:3","severity":"Negligible","fix":{"versions":["2"]}},
				"relatedVulnerabilities":[{"id":"CVE-1","description":"t"}]}]}';;
			*) echo '{"version":"1","built":"2023-01-01T00:00:00Z","matches":[]}'; esac`,
	} {
		s := installScript(t, name, script, time.Hour)
		wantError(t, s.prepare(t.Context()), "<nil>")
		i, findings, err := s.scan(t.Context(), admin.ScanTarget{})
		if !reflect.DeepEqual(findings, want) || i.IsEmpty || i.OS != "alpine 3" || i.DatabaseAt.Year() != 2023 || i.Scanner != name+" 1" {
			t.Errorf("%s: got %+v, %+v, %v", name, i, findings, err)
		}
	}
}

func TestScannerGetsSettingsAndScopedLogin(t *testing.T) {
	file := filepath.Join(t.TempDir(), "seen")
	t.Setenv("FLOTILLA_SERVER", "https://scanner:hidden,word@mesh")
	t.Setenv("TRIVY_JAVA_DB_REPOSITORY", "db.test/java")
	script := `{ echo "$@"; env; cat "$DOCKER_CONFIG/config.json"; } >` + file + `; echo '{"SchemaVersion":2}'`
	_, _, err := installScript(t, "trivy", script, time.Hour).scan(t.Context(), admin.ScanTarget{Repository: "a", Digest: "sha256:1"})
	wantError(t, err, "<nil>")
	seen, _ := os.ReadFile(file)
	for part, want := range map[string]bool{
		"image mesh:443/a@sha256:1 ": true, "--scanners=vuln": true, "--timeout=1h": true, "TRIVY_JAVA_DB_REPOSITORY=db.test/java": true,
		`"mesh:443":{"auth":"c2Nhbm5lcjpoaWRkZW4sd29yZA=="}`: true, `"db.test":{"auth":"YTpi"}`: true, "hidden,word": false, "--insecure": false,
	} {
		if strings.Contains(string(seen), part) != want {
			t.Errorf("the scanner sees %s: want %t", part, want)
		}
	}
}

func TestRefusalsBeforeAnyRequest(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"PATH", "TMPDIR", "HOME", "XDG_CONFIG_HOME"} {
		t.Setenv(name, dir)
	}
	t.Chdir(dir)
	wantError(t, os.WriteFile("secret", []byte("text\n"), 0o600), "<nil>")
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { t.Error("request for", r.URL) }))
	defer server.Close()
	for flags, want := range map[string]string{
		"":                                "no trivy or grype in PATH",
		"--scanner clair":                 "must be trivy or grype",
		"--user a":                        "must be used together",
		"--secret-file secret":            "could read the mesh's secret",
		"--user a --password-file secret": "no trivy or grype in PATH",
	} {
		args := strings.Fields("--secret-file none --server " + server.URL + " " + flags)
		wantError(t, clitest.Execute(t.Context(), Command(), args...), want)
	}
}
