package fleetcmd

import (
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

func TestSiteDetailsLabelTheProblemsOfRunningImages(t *testing.T) {
	t.Parallel()
	var site admin.SiteDetails
	site.Report.RunningProblems = []string{"quay.io/app:1: the mesh has no upstream quay.io"}

	var out strings.Builder
	err := printSiteDetails(&out, site)
	if err != nil {
		t.Fatal(err)
	}

	want := "problem: quay.io/app:1: the mesh has no upstream quay.io"
	if !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
		t.Errorf("printed a site with a running image that is not stored; want the line %q in:\n%s", want, &out)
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
