package fleetcmd

import (
	"strings"
	"testing"
	"time"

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
	if err != nil || strings.Count(out.String(), "those at the centre") != 1 || !strings.Contains(out.String(), "platforms of 1 tag are missing") {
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
	if err := printSiteDetails(&out, site); err != nil || strings.Contains(out.String(), "in sync") || !strings.Contains(out.String(), admin.ShortDigest(digest.FromString("bad"))+" (as last reported)") {
		t.Errorf("error %v:\n%s", err, &out)
	}
}

func TestSiteDetailsOmitWhatNeedsNoAction(t *testing.T) {
	t.Parallel()
	layer := admin.WholeLayer{Image: "app:v1", Digest: digest.FromString("layer"), Bytes: 4 << 20, Reason: admin.WholeNoBase}.Explain(false)
	first := admin.LinkCost{Sites: 1, Size: 4 << 20, Bytes: 4 << 20, Whole: []admin.WholeLayer{layer}}
	update := admin.LinkCost{Sites: 1, Size: 8 << 20, Bytes: 5 << 20, Whole: []admin.WholeLayer{layer}}
	reported := time.Unix(1, 0)

	for _, row := range []struct {
		name    string
		site    admin.SiteDetails
		text    string
		isShown bool
	}{
		{"a first download", admin.SiteDetails{LastUpdate: &first}, "downloaded 4.0 MiB in full (first version at this site", true},
		{"a first download", admin.SiteDetails{LastUpdate: &first}, "remedy:", false},
		{"an update with a layer in full", admin.SiteDetails{LastUpdate: &update}, "remedy:", true},
		{"confirmed trust", admin.SiteDetails{Site: admin.Site{Trust: admin.TrustConfirmed, Reported: reported}}, "trust:", false},
		{"no report", admin.SiteDetails{Site: admin.Site{Trust: admin.TrustRequested}}, "trust:", false},
		{"failing trust", admin.SiteDetails{Site: admin.Site{Trust: admin.TrustFailing, Reported: reported}}, "trust:", true},
	} {
		var out strings.Builder
		err := printSiteDetails(&out, row.site)
		if err != nil {
			t.Fatal(err)
		}

		if got := strings.Contains(out.String(), row.text); got != row.isShown {
			t.Errorf("printed a site with %s; %q is shown: %t, want %t:\n%s", row.name, row.text, got, row.isShown, &out)
		}
	}
}
