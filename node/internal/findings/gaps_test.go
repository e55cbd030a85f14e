package findings

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestSearchMatchesSourcePackages(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		r := f.buildResult(findingsByImage{f.pushImage("a:1", "a"): {0}})
		r.Findings = []scanresult.Finding{{ID: "A", Package: "libssl3", Installed: "3.0-1+b1", Source: "OpenSSL", SourceVersion: "3.0-1"}}
		f.pushResult(robot, r)
		for term, want := range map[string]string{"openssl": "a:1", "libssl": "a:1", "openssl@3.0-1": "a:1", "openssl@3.0-1+b1": "a:1", "openssl@3.1": ""} {
			f.want(term+": "+formatImages(f.search(term)), term+": "+want)
		}
		f.want(f.search("openssl").Images[0].Findings[0].Source, "OpenSSL")
	})
}

func TestSearchMatchesVersionsWithoutEpochAndRevision(t *testing.T) {
	r := result{Result: scanresult.Result{Findings: []scanresult.Finding{{ID: "A", Package: "xz", Installed: "1:5.6.10+dfsg-2"}}}}
	for term, want := range map[string]bool{
		"xz@5.6.10": true, "xz@1:5.6.10": true, "xz@5.6.10+dfsg-2": true, "xz@1:5.6.10+dfsg-2": true,
		"xz@5.6.1": false, "xz@5.6": false, "xz@1": false, "xz@2:5.6.10": false, "xz@5.6.10+dfsg-1": false,
	} {
		if got := r.matchFindings(term)[0]; got != want {
			t.Errorf("%s: got %t, want %t", term, got, want)
		}
	}
}

func TestGapsAreUnknownWithTheirReasons(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		images := map[admin.ScanGap]digest.Digest{}
		for _, gap := range []admin.ScanGap{admin.GapEndOfLife, admin.GapUnsupportedOS, admin.GapUnknownCoverage, admin.GapSkippedPackages, "newer"} {
			images[gap] = f.pushImage("a:"+string(gap), string(gap))
		}
		earlier := f.pushImage("a:earlier", "earlier")
		r := f.buildResult(findingsByImage{images[admin.GapEndOfLife]: {inMusl}})
		for gap, d := range images {
			editImage(r, d, func(i *scanresult.Image) {
				i.IsEmpty = true
				i.Gap = string(gap)
			})
		}
		editImage(r, earlier, func(i *scanresult.Image) { i.Revision = 0 })
		f.pushResult(robot, r)
		answer := f.search("musl")
		f.want(answer.Images[0].Summary.String(), "OS past end of life, 1 critical")
		f.want(answer.Unknown.String(), "1 image has no packages that the scanner knows, 1 image has an OS past its end of life, "+
			"1 image has an OS that the scanner does not support, 1 image has an OS release that the database may lack, "+
			"1 image has packages that the scanner skipped, 1 image was scanned by an earlier version of flotilla")
		index, err := f.DescribeImage(f.Context(), "a", f.pushIndex("a:both", earlier, images[admin.GapUnsupportedOS]))
		f.must(err)
		f.want(index.Summary.String(), "OS not supported")
	})
}

func TestMostlyFailedScansWarn(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		type counts = map[string]int
		for _, row := range []struct {
			images counts
			want   string
		}{
			{counts{"failed": 70, "scanned": 1}, "70 of 71"},
			{counts{"failed": 22}, "22 of 22"},
			{counts{"failed": 3, "scanned": 1, "scanned, then unused": 50, "blocked": 50}, "3 of 4"},
			{counts{"failed": 1, "blocked": 5, "deleted": 5}, ""},
			{counts{"failed": 2, "skipped": 2}, ""},
			{counts{"failed": 2, "scanned": 1, "due": 5}, ""},
			{counts{"failed, then unused": 5, "scanned": 1}, ""},
		} {
			r := f.buildResult(nil)
			now := r.UpdatedAt
			database := now.Add(-day)
			longAgo := now.Add(-40 * day)
			kinds := map[string]scanresult.Image{
				"scanned":              {AttemptedAt: now, ScannedAt: now, DatabaseAt: database},
				"skipped":              {AttemptedAt: longAgo, ScannedAt: longAgo, DatabaseAt: database},
				"due":                  {AttemptedAt: database, ScannedAt: database, DatabaseAt: longAgo},
				"failed":               {AttemptedAt: now, ScannedAt: database, DatabaseAt: database, Error: "no space left"},
				"blocked":              {AttemptedAt: now, Error: oci.NewBlockedError(digest.FromString("a"), "bad").Message},
				"deleted":              {AttemptedAt: now, Error: scanresult.DeletedMessage},
				"scanned, then unused": {AttemptedAt: longAgo, ScannedAt: longAgo, DatabaseAt: longAgo},
				"failed, then unused":  {AttemptedAt: longAgo, Error: "no space left"},
			}
			for kind, count := range row.images {
				image := kinds[kind]
				image.Scanner = "trivy 1"
				for n := range count {
					r.Images[digest.FromString(fmt.Sprint(kind, n))] = image
				}
			}
			f.pushResult(robot, r)
			want := ""
			if row.want != "" {
				want = "most scans have failed: " + row.want + "; see the output of flotilla scan"
			}
			stats, _ := f.ReadStats(f.Context())
			f.want(fmt.Sprint(row.images, f.readWarnings(), stats.IsUnusable), fmt.Sprint(row.images, want, want != ""))
		}
	})
}

func TestUnreadableResultSaysWhyWithoutQuotingIt(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		var layer bytes.Buffer
		w := gzip.NewWriter(&layer)
		fmt.Fprint(w, `{"version":1,"findings":1}`+"\nA\t\tlow\tprivate\x1b\t\t\t\n")
		f.must(w.Close())
		f.pushResultLayer(robot, layer.Bytes(), layer.Len())
		f.want(f.readWarnings(), "the scan result cannot be read: invalid scan result: line 2: a text has control characters or more than 256 bytes")
	})
}
