//go:build unix

package findings

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// BenchmarkSearch searches for a vulnerability that all images have. Each site serves half of them, and runs five others. At
// 3,000 images and 10,000 sites, the goals are 1 s and 100 MiB, and at most ten times the cost of a tenth of both.
// A cold search also loads the result and parses all manifests. With all places, it measures the first page.
func BenchmarkSearch(b *testing.B) {
	for _, size := range []struct{ images, sites int }{{300, 1000}, {3000, 10_000}} {
		b.Run(fmt.Sprintf("%dx%d", size.images, size.sites), func(b *testing.B) {
			f := newFixture(b)
			f.must(f.apply("scanning: {robot: scanner}"))
			f.addBusySites(size.sites, f.addScannedImages(size.images))
			for _, mode := range []string{"cold", "warm", "all-places"} {
				b.Run(mode, func(b *testing.B) {
					b.ReportAllocs()
					start := readCPUTime()
					for b.Loop() {
						if mode == "cold" {
							f.result.Store(cached.Entry[*result]{})
							f.outlines.Purge()
						}
						query := admin.VulnerabilityQuery{Search: "cve-2099-1", AllPlaces: mode == "all-places"}
						answer, err := f.Search(b.Context(), newAdministrator(), query)
						if err := cmp.Or(err, json.NewEncoder(io.Discard).Encode(answer)); err != nil {
							b.Fatal(err)
						}
						if answer.Total != size.images || answer.Images[0].Places.ServedAt.Count != size.sites/2 {
							b.Fatalf("%d images, of which the first is %s", answer.Total, answer.Images[0].Places)
						}
					}
					b.ReportMetric(1000*(readCPUTime()-start).Seconds()/float64(b.N), "cpu-ms/op")
				})
			}
		})
	}
}

func readCPUTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// addScannedImages gives each image 300 findings, from a table with 20 for each image.
func (f *fixture) addScannedImages(n int) (images []sitelist.UsedImage) {
	random := rand.New(rand.NewPCG(1, 2))
	found := findingsByImage{}
	for i := range n {
		repo := fmt.Sprintf("half%d/app%d", i%2, i/20)
		d := f.pushImage(fmt.Sprint(repo, ":v", i), fmt.Sprint(i))
		images = append(images, sitelist.UsedImage{Repo: repo, Digest: d, Running: true})
		found[d] = []uint32{inMusl}
		for slot, width := 1, 20*n/300; slot < 300; slot++ {
			found[d] = append(found[d], uint32(slot*width+random.IntN(width)))
		}
	}
	r := f.buildResult(found)
	for i := range 20 * n {
		r.Findings = append(r.Findings, scanresult.Finding{
			ID: fmt.Sprint("CVE-2098-", i/3), Severity: severities[i%5], Package: fmt.Sprint("package-", i%2000),
			Installed: fmt.Sprint("1.2.", i%50), Fixed: "1.3.0", Title: digest.FromString(fmt.Sprint(i / 3)).String(),
		})
	}
	f.pushResult(robot, r)
	return images
}

func (f *fixture) addBusySites(n int, images []sitelist.UsedImage) {
	name := func(i int) string { return fmt.Sprintf("shop-%05d-%d", i, i%2) }
	const workers = 100
	var adding sync.WaitGroup
	for first := range workers {
		adding.Go(func() {
			for i := first; i < n; i += workers {
				if err := f.addSite(name(i)); err != nil {
					f.Error(err)
					return
				}
			}
		})
	}
	adding.Wait()
	random := rand.New(rand.NewPCG(3, 4))
	for half := range 2 {
		f.pinAtSites(admin.SitePin{Site: fmt.Sprint("shop-*-", half), Repo: fmt.Sprintf("half%d/**", half)})
		report := f.buildReport(name(half))
		for i := half; i < n; i += 2 {
			var used []sitelist.UsedImage
			for range 5 {
				used = append(used, images[2*random.IntN(len(images)/2)+1-half])
			}
			report.Use = sitelist.Use{Images: used}.Limit(sitelist.MaxUseBytes)
			f.must(f.centre.RecordReport(name(i), report))
		}
	}
}
