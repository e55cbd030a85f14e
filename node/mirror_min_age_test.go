package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	testMinAge     = 40 * time.Second
	testCheckAfter = time.Second
)

// ageLab is a mesh that has cached the image old as app:v, before its upstream got a minimum age.
type ageLab struct {
	*cluster
	upstream *registrytest.Server
	repo     string
	old      oci.Descriptor
	images   int
}

func newAgeLab(c *cluster) *ageLab {
	l := &ageLab{cluster: c}
	l.upstream = c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = testCheckAfter })
	l.repo = l.upstream.Host + "/app"
	l.old = l.publish("v")
	l.expectServed("v", l.old)
	c.setMinAge(l.upstream, testMinAge)
	return l
}

func runAgeLab(t *testing.T, nodes int, test func(*ageLab), change ...func(*Config)) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { test(newAgeLab(newCluster(t, nodes, change...))) })
}

func (c *cluster) setMinAge(s *registrytest.Server, age time.Duration) {
	c.t.Helper()
	c.expectNoError(c.webhookClient(0).EditUpstream(c.t.Context(), s.Host, admin.UpstreamEdit{MinAge: &age}))
}

// publish gives the tags a new image at the upstream, and lets the mesh's cached answers expire.
func (l *ageLab) publish(tags ...string) oci.Descriptor {
	l.images++
	image := l.upstream.Image("app", "amd64", []int{1000 + l.images}, tags...)
	time.Sleep(2 * testCheckAfter)
	return image
}

func (l *ageLab) pullAt(i int, reference string, want oci.Descriptor) error {
	return l.pullMirrored(i, asNamed(l.upstream.Host, "app"), reference, want.Digest)
}

// expectServed pulls a tag through each node, once.
func (l *ageLab) expectServed(tag string, want oci.Descriptor) {
	l.t.Helper()
	for i := range l.nodes {
		if err := l.pullAt(i, tag, want); err != nil {
			l.t.Fatalf("pull of %s at node %d: %v", tag, i, err)
		}
	}
}

// expectServedUntil pulls a tag again and again.
func (l *ageLab) expectServedUntil(end time.Time, tag string, want oci.Descriptor) {
	l.t.Helper()
	for l.expectServed(tag, want); time.Until(end) > 0; l.expectServed(tag, want) {
		time.Sleep(min(time.Until(end), testMinAge/8))
	}
}

// awaitTag waits, without a pull, until the mesh has set a tag.
func (l *ageLab) awaitTag(tag string, want oci.Descriptor) {
	l.t.Helper()
	l.await("the end of the wait of "+tag, func() error { return l.tagged(l.repo, tag, want.Digest) })
	time.Sleep(2 * testCheckAfter)
	l.expectServed(tag, want)
}

// startWait moves the tag v at the upstream, and has the mesh see that. almostOver is shortly before the wait ends.
func (l *ageLab) startWait() (image oci.Descriptor, almostOver time.Time) {
	l.t.Helper()
	image = l.publish("v")
	almostOver = time.Now().Add(testMinAge - time.Second)
	l.expectServed("v", l.old)
	return image, almostOver
}

func (l *ageLab) listWaiting() []admin.WaitingTag {
	l.t.Helper()
	list, err := l.webhookClient(0).Upstreams(l.t.Context())
	failOnError(l.t, err)
	return list.Upstreams[0].Waiting
}

func (l *ageLab) expectListed(want ...string) {
	l.t.Helper()
	var list struct{ Tags []string }
	failOnError(l.t, json.Unmarshal(l.do(0, http.StatusOK, http.MethodGet, "/v2/"+l.repo+"/tags/list", nil).body, &list))
	if !slices.Equal(list.Tags, want) {
		l.t.Fatalf("the mesh lists the tags %v, want %v", list.Tags, want)
	}
}

// awaitCached waits until some node has each blob of the images.
func (l *ageLab) awaitCached(images ...oci.Descriptor) {
	l.t.Helper()
	l.await("the images in the cache", func() error {
		for _, image := range images {
			parsed, _, err := metadata.NewLoader(l.nodes[0].catalog, l.repo, l.nodes[0].readManifestBlob)(l.t.Context(), image.Digest)
			if err != nil {
				return err
			}
			for _, b := range parsed.Blobs {
				if len(l.holders(b.Digest, l.others())) == 0 {
					return fmt.Errorf("no node has the blob %s of %s", b.Digest, image.Digest)
				}
			}
		}
		return nil
	})
}

func (l *ageLab) admit(d digest.Digest) (admin.ImageAdmission, error) {
	return l.webhookClient(0).AdmitImage(l.t.Context(), l.repo, d)
}

func TestMovedTagWaitsThroughRestartsAndElections(t *testing.T) {
	runAgeLab(t, 3, func(l *ageLab) {
		next, almostOver := l.startWait()
		want := admin.WaitingTag{Repository: l.repo, Tag: "v", Digest: next.Digest, Served: l.old.Digest}
		got := l.listWaiting()[0]
		want.Since, want.Seen, want.Until = got.Seen, got.Seen, got.Seen.Add(testMinAge)
		if got != want || got.Until.Before(almostOver) {
			l.t.Errorf("the upstream's status has %+v, want %+v, until after %v", got, want, almostOver)
		}
		wantText(l.t, l.do(0, http.StatusOK, http.MethodGet, "/upstreams", nil, "Accept", "text/html").body, admin.ShortDigest(next.Digest))
		l.awaitCached(next)
		failOnError(l.t, l.pullAt(1, next.Digest.String(), next))

		// The wait neither ends nor begins anew.
		time.Sleep(testMinAge / 2)
		leader := l.leader(l.others()...)
		l.keepPorts()
		l.nodes[leader].crash()
		l.leader(l.others(leader)...)
		l.restart(leader)
		for _, i := range l.others(leader) {
			l.nodes[i].Stop()
			l.restart(i)
		}
		l.awaitUp()
		l.expectServedUntil(almostOver, "v", l.old)

		l.awaitTag("v", next)
		if late := time.Since(almostOver); late > testMinAge/2 {
			l.t.Errorf("the tag has moved %v after the end of its wait", late)
		}
		l.await("the end of the record", func() error { return l.noSettings(0, "upstream-waiting/") })
	})
}

func TestWaitOutlastsARestore(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		next, almostOver := l.startWait()
		time.Sleep(testMinAge / 2)
		archive := l.backup(0, "?blobs")
		l.nodes[0].Stop()

		l.cluster = newCluster(l.t, 1)
		l.restore(archive)
		l.upstream.Break(registrytest.Fault{On: []string{"blobs"}, Status: http.StatusNotFound})
		l.expectServed("v", l.old) // from the backup
		l.upstream.Break(registrytest.Fault{})

		l.expectServedUntil(almostOver, "v", l.old)
		l.awaitTag("v", next)
		if late := time.Since(almostOver); late > testMinAge/2 {
			l.t.Errorf("the tag has moved %v after the end of its wait", late)
		}
	})
}

func TestClockThatJumpsEndsNoWait(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name      string
		nodes     int
		jump      time.Duration
		isRestart bool // so that all nodes measure the age anew
	}{
		{"the only node", 1, 48 * time.Hour, false},
		{"the only voter", 2, 48 * time.Hour, true},
		{"the leader, by less than log time follows", 3, 30 * time.Minute, true},
	} {
		t.Run(row.name, func(t *testing.T) {
			jumps := map[string]*atomic.Int64{"n0": {}, "n1": {}, "n2": {}}
			withClock := func(cfg *Config) {
				jump := jumps[cfg.Name]
				cfg.catalogClock = func() time.Time { return time.Now().Add(time.Duration(jump.Load())) }
			}

			runAgeLab(t, row.nodes, func(l *ageLab) {
				next, almostOver := l.startWait()
				if row.isRestart {
					l.keepPorts()
					l.stopAll()
					for i := range l.nodes {
						l.nodes[i] = l.start(l.cfgs[i])
					}
				}
				jumps[l.cfgs[l.leader(l.others()...)].Name].Store(int64(row.jump))
				l.awaitWritable(l.others()...)
				l.awaitUp()
				for i := 0; i < row.nodes && row.nodes > 1; i++ {
					if now, err := l.nodes[i].catalog.ReadClocks(l.t.Context()); err != nil || time.Until(now.Earliest) > time.Second {
						l.t.Errorf("at %v, node %d reads the clocks as %+v, %v", time.Now(), i, now, err)
					}
				}

				l.expectServedUntil(almostOver, "v", l.old)
				l.awaitTag("v", next)
			}, withClock)
		})
	}
}

func TestWithdrawnImageIsNeverServed(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		// The tag moves back, and then to the same image again.
		first, _ := l.startWait()
		time.Sleep(testMinAge / 2)
		l.upstream.Tag("app", "v", l.old.Digest)
		l.expectServedUntil(time.Now().Add(2*testCheckAfter), "v", l.old)
		failOnError(l.t, l.noSettings(0, "upstream-waiting/"))
		l.upstream.Tag("app", "v", first.Digest)
		l.expectServedUntil(time.Now().Add(testMinAge*3/4), "v", l.old)

		// Another image replaces it, and no pull tells the mesh before the wait is over.
		last := l.publish("v")
		time.Sleep(testMinAge / 2)
		l.expectServed("v", l.old)
		if got := l.listWaiting()[0]; got.Digest != last.Digest || !got.Seen.After(got.Since) {
			l.t.Errorf("after a second move, %+v waits, want %s", got, last.Digest)
		}
		if lines := strings.Join(l.nodes[0].mirror.Warnings(), "\n"); !strings.Contains(lines, "move more often") {
			l.t.Errorf("a tag keeps moving, and the warnings are %q", lines)
		}

		// Nothing is admitted that the upstream does not confirm.
		l.upstream.Break(registrytest.Fault{Down: true})
		l.expectServedUntil(time.Now().Add(testMinAge), "v", l.old)
		l.upstream.Break(registrytest.Fault{})
		l.awaitTag("v", last)
	})
}

func TestFirstPullIsServedButGoesNoFurther(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		first := l.publish("1.1.0")
		signature := l.publish(oci.ReferrersTag(l.old.Digest) + ".sig")
		signatureTag := oci.ReferrersTag(l.old.Digest) + ".sig"
		l.expectServed("1.1.0", first)
		l.expectServed(signatureTag, signature)
		failOnError(l.t, l.tagged(l.repo, signatureTag, signature.Digest))
		l.expectServed(signatureTag, l.publish(signatureTag))

		l.pin(0, admin.Pin{Zone: defaultZone, Repo: l.repo, Tag: "1.*"})
		l.awaitPinReason("1.1.0 waits for the minimum age")
		l.expectListed(signatureTag, "v")

		// The first image is the old one for pulls, also in an outage. The tag's name comes of age before its second image.
		time.Sleep(testMinAge / 2)
		second := l.publish("1.1.0")
		almostOver := time.Now().Add(testMinAge - time.Second)
		l.expectServed("1.1.0", first)
		l.awaitCached(second)
		l.upstream.Break(registrytest.Fault{Status: http.StatusBadGateway})
		l.expectServedUntil(time.Now().Add(2*testCheckAfter), "1.1.0", first)
		l.upstream.Break(registrytest.Fault{})
		l.expectServedUntil(almostOver, "1.1.0", first)
		l.expectListed(signatureTag, "v")
		if err := l.tagged(l.repo, "1.1.0", first.Digest); !oci.IsManifestUnknown(err) {
			l.t.Errorf("during its wait, a lookup of the new tag gives %v, want that it is unknown", err)
		}

		l.awaitTag("1.1.0", second)
		l.expectListed("1.1.0", signatureTag, "v")
		l.awaitPinComplete(2)
	})
}

func TestWithdrawnFirstPullIsNeitherServedNorPromoted(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		l.expectServed("new", l.publish("new"))
		l.upstream.Tag("app", "new", "")
		time.Sleep(2 * testCheckAfter)

		pull, err := l.try(0, http.MethodGet, "/v2/"+l.repo+"/manifests/new", nil)
		if err != nil || pull.status != http.StatusNotFound {
			l.t.Errorf("a pull of the withdrawn tag gives %d, %v, want 404", pull.status, err)
		}
		request := fmt.Appendf(nil, `{"from":%q,"image":"new","repository":"own/app","tag":"new"}`, l.repo)
		a, err := l.try(0, http.MethodPost, "/flotilla/v1/tags/promote", request, "Authorization", "Bearer "+l.token(time.Now()))
		if err != nil || a.status != http.StatusNotFound {
			l.t.Errorf("a promotion of the withdrawn tag gives %d, %.300q, %v, want 404", a.status, a.body, err)
		}

		// A tag that the mesh has set is still served.
		l.upstream.Tag("app", "v", "")
		l.expectServed("v", l.old)
	})
}

func TestOverwrittenTagDoesNotBecomeASignature(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		first := l.publish()
		tag := oci.ReferrersTag(first.Digest)
		l.upstream.Tag("app", tag, first.Digest)
		l.expectServed(tag, first)

		l.publish(tag)
		l.expectServed(tag, first)
	})
}

func TestFirstPullIsRepairedByBlockAndAdmission(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		poisoned := l.publish("new")
		l.expectServed("new", poisoned)
		repaired := l.publish("new")
		l.expectServed("new", poisoned)

		block := admin.NewBlock{Repository: l.repo, Digest: poisoned.Digest, Reason: blockReason}
		l.expectNoError(l.webhookClient(0).AddBlock(l.t.Context(), block))
		checkErrorText(l.t, "a pull after the block", l.pullAt(0, "new", poisoned), "is blocked")
		l.expectNoError(l.admit(repaired.Digest))
		l.expectServed("new", repaired)
	})
}

func TestRunningImageThatWaitsIsNotCalledAbsent(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		l.publish("new")
		l.reportRunning(0, "m1", admin.RunningImage{Name: l.repo + ":new"})
		l.awaitMachines(0, "waits for the minimum age")
	})
}

func TestPinnedTagThatWaitsIsNotCalledAbsent(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.applyDocument(`anonymous: {pull: ["**"]}`)
		l := newAgeLab(h.cluster)
		h.newShopForAllRepositories()
		operator := h.webhookClient(0)
		l.publish("new")
		waits := "names tags that wait for the minimum age: " + l.repo + ":new"
		expectTexts := func(why, note string) {
			t.Helper()
			h.await("the reason of the site", func() error {
				site, err := operator.Site(t.Context(), "shop-1")
				if err == nil && (site.State != admin.SiteWaiting || !strings.HasSuffix(site.Why, why)) {
					err = fmt.Errorf("it is %s, because %q; want it waiting, with %q", site.State, site.Why, why)
				}
				return err
			})
			status := fmt.Sprint(h.nodes[0].Status(t.Context()).Notes)
			if !strings.Contains(status, note) || strings.Count(status, "pins for sites that") != 1 {
				t.Errorf("the status has %q, want only %q about pins", status, note)
			}
		}

		list := admin.SitePin{Site: "shop-1", List: "pods", Names: admin.NameList(l.repo + ":v\n" + l.repo + ":new\n")}
		l.expectNoError(operator.AddSitePin(t.Context(), list))
		expectTexts(waits, "pins for sites that wait for a minimum age: 1;")
		_, err := operator.ExportBundle(t.Context(), admin.BundleRequest{Site: "shop-1"})
		checkErrorText(t, "a strict export", err, waits)

		list.Names += admin.NameList(l.repo + ":typo\n")
		change, err := operator.AddSitePin(t.Context(), list)
		both := "does not have: " + l.repo + ":typo, and " + strings.TrimPrefix(waits, "names ")
		if err != nil || !strings.Contains(fmt.Sprint(change.Warnings), both) {
			t.Errorf("a list with an absent tag gives the warnings %q, %v; want %q", change.Warnings, err, both)
		}
		expectTexts(both, "pins for sites that select no tag: 1;")

		l.expectNoError(operator.RemoveSitePin(t.Context(), list))
		for _, tag := range []string{"v", "new"} {
			l.expectNoError(operator.AddSitePin(t.Context(), admin.SitePin{Site: "shop-1", Repo: l.repo, Tag: tag}))
		}
		expectTexts(waits, "pins for sites that wait for a minimum age: 1;")
	})
}

func TestCommandsMakeNoFirstPull(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		expectRefusals := func() {
			for path, request := range map[string]string{
				"bundles/export": `{"list":"pods","names":"%[1]s:v\n%[1]s:new"}`,
				"tags/promote":   `{"from":"%s","image":"new","repository":"own/app","tag":"new"}`,
			} {
				a, err := l.try(0, http.MethodPost, "/flotilla/v1/"+path, fmt.Appendf(nil, request, l.repo), "Authorization", "Bearer "+l.token(time.Now()))
				if err != nil || a.status < 400 || !strings.Contains(string(a.body), "waits for the minimum age") {
					l.t.Errorf("%s of a new tag gives %d, %.300q, %v", path, a.status, a.body, err)
				}
			}
		}

		l.publish("new")
		expectRefusals()
		l.expectServed("new", l.publish("new")) // not the withdrawn image
		expectRefusals()
	})
}

func TestScanSeesTheWaitingImage(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		l.applyDocument(`scanning: {robot: scanner}`)
		next, _ := l.startWait()
		l.awaitCached(next)

		var list admin.ScanTargets
		failOnError(l.t, json.Unmarshal(l.operate(0, http.StatusOK, http.MethodGet, "scan-targets").body, &list))
		if !slices.ContainsFunc(list.Targets, func(target admin.ScanTarget) bool { return target.Digest == next.Digest }) {
			l.t.Errorf("the targets of a scan are %+v, want %s among them", list, next.Digest)
		}
	})
}

func TestListGetsATagThatNobodyPulls(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		image := l.publish("1.1.0")
		l.upstream.Reset()
		l.expectListed("v")
		time.Sleep(testMinAge - time.Second)
		l.expectListed("v")
		time.Sleep(time.Second)
		l.expectListed("1.1.0", "v")
		if requests := l.upstream.Counts().Requests; requests["HEAD manifests"]+requests["GET manifests"] > 0 {
			l.t.Errorf("the lists have cost %v", requests)
		}

		// A range that has selected the tag must not lose it by its own pull.
		l.expectServed("1.1.0", image)
		l.expectListed("1.1.0", "v")
	})
}

func TestSyncAndSiteWait(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.applyDocument(`anonymous: {pull: ["**"]}`)
		l := newAgeLab(h.cluster)
		h.sync(0, admin.Sync{Repo: l.repo})
		h.synced(0, l.repo)
		h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-1","repo":%q}`, l.repo))
		shop := h.newShopForAllRepositories()
		h.awaitShop(admin.SiteComplete, "", image{digest: l.old.Digest})

		// One tag is named after its image, and so also found as an attachment.
		next := l.publish("v", "added")
		l.upstream.Tag("app", oci.ReferrersTag(next.Digest), next.Digest)
		almostOver := time.Now().Add(testMinAge - time.Second)
		if status := h.again(0, l.repo); status.State != admin.SyncCurrent || status.Waiting != 3 || status.Moved != 0 {
			t.Fatalf("during the wait, the sync's status is %+v", status)
		}
		failOnError(t, h.linksAre(true, l.repo, next)())
		wantText(t, h.operate(0, http.StatusConflict, http.MethodPut, "upstreams/takeover?host="+l.upstream.Host).body, "minimum age")
		l.expectServed("added", next)

		time.Sleep(time.Until(almostOver))
		shop.mustPull(l.upstream, "app", "v", l.old.Digest)
		if err := shop.tagged(l.repo, "added", next.Digest); !oci.IsManifestUnknown(err) {
			t.Errorf("during the wait, a lookup of the new tag at the site gives %v, want that it is unknown", err)
		}

		for _, tag := range []string{"v", "added"} {
			shop.await("the tag "+tag+" at the site", func() error { return shop.tagged(l.repo, tag, next.Digest) })
		}
	})
}

func TestVersionComesOfAgeBehindAYoungerOne(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		older := l.publish("1.1.0")
		l.sync(0, admin.Sync{Repo: l.repo, Newest: 1})
		l.synced(0, l.repo)
		time.Sleep(testMinAge / 2)
		l.publish("1.2.0")
		l.again(0, l.repo)

		l.awaitTag("1.1.0", older)
		failOnError(l.t, l.linksAre(true, l.repo, older)())
		l.expectListed("1.1.0", "v")
	})
}

func TestOldImageOutlastsItsUpstreamAndAFullCache(t *testing.T) {
	withTinyCache := func(cfg *Config) { cfg.CacheSize = "1MiB" }
	runAgeLab(t, 1, func(l *ageLab) {
		// Of the second platform, a client has read only the manifest.
		amd := l.upstream.Image("app", "amd64", []int{600 << 10})
		arm := l.upstream.Image("app", "arm64", []int{600 << 10})
		l.setMinAge(l.upstream, 0)
		index := l.upstream.Index("app", []oci.Descriptor{amd, arm}, "multi")
		l.expectServed("multi", index)
		l.do(0, http.StatusOK, http.MethodGet, "/v2/"+l.repo+"/manifests/"+arm.Digest.String(), nil)
		l.setMinAge(l.upstream, time.Hour)

		l.publish("multi")
		l.expectServed("multi", index)
		l.awaitCached(amd, arm)
		control := l.parts(0, asNamed(l.upstream.Host, "app"), l.old.Digest)
		l.pullOthers(l.upstream, 8, func() { time.Sleep(3 * time.Second) })
		l.await("the eviction of another image", func() error {
			if l.nodes[0].disk.Has(control[len(control)-1].Digest) {
				return fmt.Errorf("%s is cached", l.old.Digest)
			}
			return nil
		})

		l.upstream.Break(registrytest.Fault{On: []string{"blobs"}, Status: http.StatusNotFound})
		l.upstream.Reset()
		l.expectServed("multi", index)
		l.expectServed(arm.Digest.String(), arm)
		if pulls := l.upstream.Counts().Pulls; len(pulls) > 0 {
			l.t.Errorf("the pulls of the old image asked the upstream for %v", pulls)
		}
	}, withTinyCache)
}

func TestWaitCostsOneFetchAndOneWrite(t *testing.T) {
	t.Parallel()
	countRequests := func(t *testing.T, minAge time.Duration) (requests map[string]int) {
		simnet.RunSimulated(t, func(t *testing.T) {
			l := newAgeLab(newCluster(t, 1))
			l.setMinAge(l.upstream, minAge)
			served := l.publish("v")
			if minAge > 0 {
				served = l.old
			}

			l.upstream.Reset()
			versions := map[uint64]bool{l.nodes[0].catalog.SettingsVersion(): true}
			for i := range 20 {
				l.expectServed("v", served)
				time.Sleep(time.Duration(i%2) * 2 * testCheckAfter)
				versions[l.nodes[0].catalog.SettingsVersion()] = true
			}
			requests = l.upstream.Counts().Requests
			if writes, want := len(versions)-1, int(min(minAge, 1)); writes != want {
				t.Errorf("with a minimum age of %v, 20 pulls have written the settings %d times, want %d", minAge, writes, want)
			}
		})
		return requests
	}

	var with, without map[string]int
	t.Run("with", func(t *testing.T) { with = countRequests(t, testMinAge) })
	t.Run("without", func(t *testing.T) { without = countRequests(t, 0) })
	for kind, count := range with {
		if count > without[kind] || with["GET blobs"] == 0 {
			t.Errorf("%s: during a wait the upstream gets %v, and without a minimum age %v", kind, with, without)
		}
	}
}

func TestAdmissionAndBlock(t *testing.T) {
	runAgeLab(t, 2, func(l *ageLab) {
		api := l.webhookClient(0)
		ctx := l.t.Context()

		// A block stops the image for good.
		poisoned, _ := l.startWait()
		l.awaitCached(poisoned)
		l.expectNoError(api.AddBlock(ctx, admin.NewBlock{Repository: l.repo, Digest: poisoned.Digest, Reason: blockReason}))
		l.expectServedUntil(time.Now().Add(testMinAge+10*time.Second), "v", l.old)
		_, err := l.admit(poisoned.Digest)
		checkErrorText(l.t, "the admission of a blocked image", err, "is blocked")

		// An admission is for one image, also if the mesh has not seen the tag move again.
		replaced, _ := l.startWait()
		fix := l.publish("v")
		if done, err := l.admit(replaced.Digest); err != nil || len(done.Tags) > 0 || len(done.Warnings) != 1 {
			l.t.Fatalf("the admission of a replaced image gives %+v, %v", done, err)
		}
		_, err = l.admit(replaced.Digest)
		checkErrorText(l.t, "its second admission", err, "no tag")
		l.expectServed("v", l.old)

		// No node's cached answer delays it.
		if done, err := l.admit(fix.Digest); err != nil || !slices.Equal(done.Tags, []string{"v"}) {
			l.t.Fatalf("the admission gives %+v, %v", done, err)
		}
		l.expectServed("v", fix)
		l.awaitTag("v", fix)

		trail, err := api.Audit(ctx, client.AuditQuery{Limit: 1})
		failOnError(l.t, err)
		if entry := trail.Entries[0]; entry.Operation != "admitImage" || entry.Parameters["digest"] != fix.Digest.String() {
			l.t.Errorf("the last entry of the audit trail is %+v, want the admission of %s", entry, fix.Digest)
		}
	})
}

func TestFullListOfWaitingTagsFailsSafe(t *testing.T) {
	runAgeLab(t, 1, func(l *ageLab) {
		var changes []metadata.Change
		for i := range 2000 {
			value := fmt.Appendf(nil, `{"repo":%q,"tag":"t%d","digest":%q,"seen":%q}`, l.repo, i, l.old.Digest, time.Now().Format(time.RFC3339))
			changes = append(changes, metadata.Change{Key: fmt.Sprint("upstream-waiting/", i), Value: value})
		}
		l.setMinAge(l.upstream, time.Hour)
		l.expectNoError(l.nodes[0].catalog.Change(l.t.Context(), "", changes...))

		l.publish("v", "new")
		l.expectServed("v", l.old)
		wantText(l.t, l.do(0, http.StatusServiceUnavailable, http.MethodGet, "/v2/"+l.repo+"/manifests/new", nil).body, "which is the limit")
		if lines := strings.Join(l.nodes[0].mirror.Warnings(), "\n"); !strings.Contains(lines, "2000 tags wait") {
			l.t.Errorf("the list is full, and the warnings are %q", lines)
		}
	})
}

func TestMinAgeNeedsAllMembersUpgraded(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, atLevel(metadata.LevelWaiting-1))
		s := c.outside(0, registrytest.Plain)
		_, err := c.webhookClient(0).EditUpstream(t.Context(), s.Host, admin.UpstreamEdit{MinAge: new(time.Hour)})
		checkErrorText(t, "a minimum age beside an older member", err, "upgrade n0")
	})
}
