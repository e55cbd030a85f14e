package main

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestSiteThatWaitsHasNoMissingSize(t *testing.T) {
	t.Parallel()
	if got := formatSiteMissing(admin.Site{State: admin.SiteWaiting, Report: sitelist.Report{IncompleteCount: 1}}); got != "1 tag" {
		t.Errorf("got %q", got)
	}
}

func TestSiteDetailsNameSparseIndexes(t *testing.T) {
	t.Parallel()
	sparse := sitelist.Image{Repo: "app", Tag: "v1"}
	var out strings.Builder
	err := printSiteDetails(&out, admin.SiteDetails{Listed: []sitelist.Image{sparse, {Repo: "app", Tag: "v2"}}, Sparse: []sitelist.Name{sparse.Name()}})
	if err != nil || strings.Count(out.String(), "those at the centre") != 1 || !strings.Contains(out.String(), "lacks platforms of 1 tag") {
		t.Errorf("error %v:\n%s", err, &out)
	}
}

func TestAnOutdatedReportShowsOnlyWhatWasLastServed(t *testing.T) {
	t.Parallel()
	site := admin.SiteDetails{Listed: []sitelist.Image{{Repo: "app", Tag: "v1"}, {Repo: "app", Tag: "v2"}}, LastServed: map[string]digest.Digest{"app:v2": digest.FromString("bad")}}
	site.Outdated, site.Report = true, sitelist.Report{IncompleteCount: 1, Incomplete: []sitelist.IncompleteImage{{Repo: "app", Tag: "v1"}}}
	var out strings.Builder
	if err := printSiteDetails(&out, site); err != nil || strings.Contains(out.String(), "yes") || !strings.Contains(out.String(), "unknown; last reported sha256:") {
		t.Errorf("error %v:\n%s", err, &out)
	}
}

// TestEdgeCommands manages sites, tokens and pins at a centre.
func TestEdgeCommands(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p := serve(t, bin, "--data", data)
	for _, row := range []struct {
		args         string
		code         int
		says, errors string // parts of the output
	}{
		{"edge add shop-1 --allow pos/**", exitFailed, "", "no accounts"},
		{"user add root --password-stdin", 0, "", ""},
		{"edge add shop-1 --allow pos/** --label ring=1", 0, "fle_", "shown only once"},
		{"edge add shop-1 --allow pos/**", exitFailed, "", "--replace"},
		{"edge add shop-l --allow pos/** --replace", exitFailed, "", "no site shop-l to replace"},
		{"edge add shop-2 --allow pos/** --expires 0", exitUsage, "", "every token expires"},
		{"edge remove shop-*", exitUsage, "", "takes no pattern"},
		{"edge set shop-1 --window 22:00\u201306:00", 0, "changed 1 site", ""},
		{"edge add shop-2", exitFailed, "", "--allow"},
		{"edge token add shops --allow pos/**", exitUsage, "", "--names and --uses"},
		{"edge token add shops --names shop-* --uses 40 --allow pos/**", 0, "fle_", ""},
		{"edge token list", 0, "0 of 40", ""},
		{"edge set shop-* --label ring=1", exitUsage, "", "nothing to change"},
		{"edge set shop-* --rate fast", exitUsage, "", "--rate"},
		{"edge set shop-* --window 22:00-22:05", exitFailed, "", "15 minutes"},
		{"edge set shop-* --label ring=2 --rate 256KiB", exitFailed, "", "no site matches"},
		{"edge set shop-* --label ring=1 --rate 256KiB", 0, "changed 1 site", ""},
		{"pin add --site shop-* --repo pos/** --tag stable --together", 0, "", "no image matches"},
		{"pin add --zone home --repo pos/** --together", exitUsage, "", "need --site"},
		{"pin list", 0, "shop-*", ""},
		{"edge list", 0, "1 pending", ""},
		{"edge show shop-1 --json", 0, `"rate":262144`, ""},
		{"where pos/till:stable --site shop-* --percent 0", exitUsage, "", "--percent"},
		{"where pos/till:stable --staged", exitUsage, "", "needs --site"},
		{"edge pause shop-* --label ring=2", exitFailed, "", "no site matches"},
		{"edge pause shop-* --label ring=1", 0, "pause of 1 site", ""},
		{"edge list", 0, "has not confirmed the pause", ""},
		{"edge resume shop-*", 0, "resumed 1 site", ""},
		{"pin remove --site shop-* --repo pos/** --tag stable", 0, "", ""},
		{"edge remove shop-1", 0, "", ""},
		{"edge show shop-1", exitFailed, "", "there is no site"},
		{"edge token remove shops", 0, "", ""},
	} {
		cmd := exec.Command(bin, append(strings.Fields(row.args), "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))...)
		var stderr bytes.Buffer
		cmd.Stdin, cmd.Stderr = strings.NewReader("a long password"), &stderr
		out, err := cmd.Output()
		if exitCode(err) != row.code || !strings.Contains(string(out), row.says) || !strings.Contains(stderr.String(), row.errors) {
			t.Errorf("flotilla %s: exit code %d, says\n%sand\n%s", row.args, exitCode(err), out, stderr.String())
		}
	}
}
