package node

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// specimen is an image in a mirrored repository of its own: an index with one platform, and a signature tag.
type specimen struct {
	stayReason
	repo                       string
	index, platform, signature oci.Descriptor
}

func (s specimen) signatureTag() string { return oci.ReferrersTag(s.index.Digest) + ".sig" }

func (s specimen) listAs(tag string) sitelist.Image {
	return sitelist.Image{Repo: s.repo, Tag: tag, Digest: s.index.Digest}
}

// stayReason is a column of the table: one way to give a specimen a reason to stay.
type stayReason struct {
	name    string
	reason  deletion.Reason
	isOfTag bool // the reason belongs to the tag v1, so the specimen has it also where untagged images are deleted
	expires bool // give is repeated while the test waits
	give    func(*deletionLab, specimen)
}

func listStayReasons() []stayReason {
	return []stayReason{
		{name: "control", give: func(*deletionLab, specimen) {}},
		{name: "immutable", reason: deletion.Immutable, isOfTag: true, give: func(l *deletionLab, s specimen) {
			l.applyDocument(fmt.Sprintf(`{anonymous: {pull: ["**"]}, immutable: [{repositories: [%q], tags: [v1]}]}`, s.repo))
		}},
		{name: "listed", reason: deletion.Listed, isOfTag: true, give: func(l *deletionLab, s specimen) {
			l.applyList("another bundle", nil, s.listAs("v1"))
		}},
		{name: "synced", reason: deletion.Synced, isOfTag: true, give: func(l *deletionLab, s specimen) {
			l.sync(0, admin.Sync{Repo: s.repo, Tags: []string{"v1"}})
			l.synced(0, s.repo)
		}},
		{name: "pinned-tag", reason: deletion.Pinned, isOfTag: true, give: func(l *deletionLab, s specimen) { l.pinInZone(s, "v1") }},
		{name: "pinned-digest", reason: deletion.Pinned, give: func(l *deletionLab, s specimen) { l.pinInZone(s, s.index.Digest.String()) }},
		{name: "pinned-repository", reason: deletion.Pinned, give: func(l *deletionLab, s specimen) { l.pinInZone(s, "") }},
		{name: "pinned-for-sites", reason: deletion.Pinned, isOfTag: true, give: func(l *deletionLab, s specimen) {
			l.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"depot","repo":%q,"tag":"v*"}`, s.repo))
		}},
		{name: "running-tag", reason: deletion.Running, isOfTag: true, expires: true, give: func(l *deletionLab, s specimen) {
			l.reportRunning(0, s.name, admin.RunningImage{Name: s.repo + ":v1", Digest: s.index.Digest, Platform: "linux/amd64"})
		}},
		{name: "running-digest", reason: deletion.Running, expires: true, give: func(l *deletionLab, s specimen) {
			l.reportRunning(0, s.name, admin.RunningImage{Name: s.repo + "@" + s.index.Digest.String(), Platform: "linux/amd64"})
		}},
		{name: "at-site", reason: deletion.AtSite, give: (*deletionLab).serveAtSite},
		{name: "previous", reason: deletion.Previous, give: (*deletionLab).replaceUnderPinnedTag},
		{name: "older-release", reason: deletion.OlderRelease, give: func(l *deletionLab, s specimen) {
			l.replaceUnderPinnedTag(s)
			next := l.upstream.Image(s.name, "amd64", []int{300}, "v2", "stable")
			l.fetchTag(s, "v2")
			l.must(l.node.catalog.SetTags(l.t.Context(), []metadata.TagTarget{{Repo: s.repo, Tag: "stable", Digest: next.Digest}}))
		}},
		{name: "earlier-tag", reason: deletion.EarlierVersion, isOfTag: true, give: func(l *deletionLab, s specimen) {
			l.upstream.Image(s.name, "amd64", []int{300}, "v2")
			l.fetchTag(s, "v2")
			l.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"depot","repo":%q,"tag":"v*","newest":1}`, s.repo))
		}},
		{name: "earlier-digest", reason: deletion.EarlierVersion, give: func(l *deletionLab, s specimen) {
			for _, line := range []string{s.repo + "@" + s.index.Digest.String(), s.repo + ":latest"} {
				l.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"depot","list":"pods","names":%q}`, line))
			}
		}},
		{name: "second-tag", reason: deletion.Tagged, give: func(l *deletionLab, s specimen) {
			l.upstream.Tag(s.name, "also", s.index.Digest)
			l.fetchTag(s, "also")
		}},
		{name: "pulled", reason: deletion.Pulled, expires: true, give: func(l *deletionLab, s specimen) {
			l.do(0, http.StatusOK, http.MethodGet, "/v2/"+s.repo+"/manifests/"+s.index.Digest.String(), nil)
			l.collectPulls()
		}},
		{name: "attached", reason: deletion.AttachedElsewhere, give: func(*deletionLab, specimen) {}}, // see addSpecimen
		{name: "waiting", reason: deletion.Waiting, give: func(l *deletionLab, s specimen) { // last, because other new tags would wait too
			l.setMinAge(l.upstream, 1000*time.Hour)
			l.upstream.Tag(s.name, "next", s.index.Digest)
			_, _, err := l.node.mirror.Manifest(l.t.Context(), s.repo, oci.Reference{Tag: "next"})
			l.must(err)

			l.upstream.Image(s.name, "amd64", []int{300}, "next")
			_, _, err = l.node.mirror.RecheckTag(l.t.Context(), s.repo, "next")
			checkErrorText(l.t, "a check of the moved tag", err, "minimum age")
		}},
	}
}

// deletionTarget is the part of a specimen that a deleter removes.
type deletionTarget string

const (
	targetTag    deletionTarget = "tag"
	targetImage  deletionTarget = "image"
	targetLayers deletionTarget = "layers"
)

// automaticDeleter is a row of the table.
type automaticDeleter struct {
	name      string
	target    deletionTarget
	configure func(*Config)      // optional
	prepare   func(*deletionLab) // optional; runs before the reasons are given
	run       func(*deletionLab)
	// ignores has the columns that do not stop this deleter, each with the justification. Their targets must go.
	ignores map[string]string
}

// justify returns the cells of a row from pairs of column names, separated by spaces, and their justification.
func justify(pairs ...string) map[string]string {
	cells := map[string]string{"control": "it has no reason to stay"}
	for pair := range slices.Chunk(pairs, 2) {
		for column := range strings.FieldsSeq(pair[0]) {
			cells[column] = pair[1]
		}
	}
	return cells
}

func listAutomaticDeleters() []automaticDeleter {
	const (
		imageColumns  = "pinned-digest running-digest at-site previous older-release earlier-digest second-tag attached waiting"
		keepsImage    = "the reason keeps the image, and not this name for it"
		followsOrigin = "a pin of whole repositories holds what their origin has, or the disk would only fill"
		onlyDeltaBase = "that site has its own copy; this one would only be the base of a delta"
		yieldsToRoom  = "a listed image needs the room; pulled images go last"
		leftToLedger  = "a site keeps previous images by its ledger, and its centre makes the recalls"
		isWithdrawn   = "no recall returns to a version that its origin has withdrawn"
	)
	shortDays := func(cfg *Config) { cfg.Unused = unused }
	unlisted := justify(imageColumns+" pulled", keepsImage, "pinned-repository", followsOrigin, "earlier-tag", isWithdrawn)
	forRoom := justify("pinned-repository", followsOrigin, "at-site", onlyDeltaBase, "pulled", yieldsToRoom, "previous older-release", leftToLedger)
	grace := &sitelist.Grace{Period: sitelist.DefaultGrace}
	listAll := func(l *deletionLab) { l.applyList("", nil, l.listAllAs("v1")...) }
	dropAll := func(l *deletionLab) {
		l.applyList("", nil, l.listAllAs("old")...)
		l.applyList("", nil)
	}
	return []automaticDeleter{
		{name: "retention", target: targetTag, configure: shortDays, ignores: justify(imageColumns, keepsImage), run: func(l *deletionLab) {
			l.applyRetention(`{repositories: ["**"], tags: [v1], for: 6s, mirrored: true}`)
		}},
		{name: "expiry of untagged images", target: targetImage, configure: shortDays, ignores: justify(), run: func(l *deletionLab) {
			l.applyRetention(`{repositories: ["**"], untagged: 3s, mirrored: true}`)
		}},
		{
			name: "rm --untagged", target: targetImage, run: (*deletionLab).removeUntagged,
			ignores: justify("pulled", "a person has asked, and the preview names the pull"),
		},
		{
			name: "sync with prune", target: targetTag, run: (*deletionLab).pruneBySync,
			ignores: justify(
				imageColumns+" pulled", keepsImage, "pinned-repository", followsOrigin, "synced", "no sync can copy it again",
				"earlier-tag", isWithdrawn,
			),
		},
		{name: "site removes unlisted tags", target: targetTag, ignores: unlisted, prepare: listAll, run: func(l *deletionLab) {
			l.applyList("", nil)
		}},
		{name: "end of grace", target: targetTag, ignores: unlisted, prepare: listAll, run: func(l *deletionLab) {
			l.applyList("", grace)
			l.siteLag = 0
			l.applyList("", grace)
		}},
		{
			name: "end of grace for room", target: targetTag, prepare: listAll,
			ignores: justify(
				"pinned-repository", followsOrigin, "at-site", onlyDeltaBase, "pulled", yieldsToRoom, "second-tag previous older-release", keepsImage,
				"earlier-tag", isWithdrawn,
			),
			run: func(l *deletionLab) {
				l.applyList("", grace)
				l.makeAllRoom()
			},
		},
		{
			name: "withdrawal", target: targetTag, prepare: listAll,
			ignores: justify(
				imageColumns+" pulled synced pinned-tag pinned-repository pinned-for-sites running-tag earlier-tag", "a person has deleted the tag",
			),
			run: func(l *deletionLab) {
				withdrawal := *grace
				for _, s := range l.specimens {
					withdrawal.Withdrawn = append(withdrawal.Withdrawn, s.repo+":v1")
				}
				slices.Sort(withdrawal.Withdrawn)
				l.applyList("", &withdrawal)
			},
		},
		{
			name: "site expires dropped images", target: targetImage, prepare: dropAll,
			// at-site stays only because that site has lately pulled it
			ignores: justify("pinned-repository", followsOrigin, "previous older-release", leftToLedger),
			run: func(l *deletionLab) {
				l.siteLag = 0
				l.applyList("", nil)
			},
		},
		{name: "site makes room", target: targetImage, ignores: forRoom, prepare: dropAll, run: (*deletionLab).makeAllRoom},
		{
			name: "import removes tags", target: targetTag, ignores: unlisted,
			prepare: func(l *deletionLab) { l.applyList("patterns", nil, l.listAllAs("v1")...) },
			run:     func(l *deletionLab) { l.applyList("patterns", nil) },
		},
		{name: "import makes room", target: targetImage, ignores: forRoom, prepare: dropAll, run: func(l *deletionLab) {
			l.must(l.applier.MakeRoomForImport(l.t.Context(), 1<<40, nil, false))
		}},
		{
			name: "release and eviction", target: targetLayers, run: (*deletionLab).fillCache,
			configure: func(cfg *Config) { cfg.Capacity = "4MiB" },
			ignores: justify(
				"immutable second-tag", "the tag stays, and the upstream still has its layers",
				"pulled", "a cache evicts what was pulled longest ago",
			),
		},
	}
}

func (l *deletionLab) removeUntagged() {
	var request admin.DeletionRequest
	for _, s := range l.specimens {
		repo, _ := l.node.mirror.Resolve("", s.repo)
		request.Targets = append(request.Targets, admin.DeletionTarget{Repository: repo, Untagged: true, OlderThan: "0"})
	}

	deleter := l.node.newDeleter()
	preview, err := deleter.DeleteAsAdmin(l.t.Context(), request)
	l.must(err)
	request.Plan = preview.Plan
	_, err = deleter.DeleteAsAdmin(l.t.Context(), request)
	l.must(err)
}

// TestDeletersAgainstReasons runs everything that deletes without being asked to, on one specimen for each reason to stay.
func TestDeletersAgainstReasons(t *testing.T) {
	t.Parallel()
	for _, deleter := range listAutomaticDeleters() {
		t.Run(deleter.name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) { checkDeleter(t, deleter) })
		})
	}
}

func checkDeleter(t *testing.T, deleter automaticDeleter) {
	l := newDeletionLab(t, deleter)
	deleter.run(l)
	for _, s := range l.specimens {
		why, isIgnored := deleter.ignores[s.name]
		switch isGone := l.isGone(s); {
		case isGone && !isIgnored:
			t.Errorf("%s has lost its %s", s.name, deleter.target)
		case !isGone && isIgnored:
			t.Errorf("%s has kept its %s, although %s", s.name, deleter.target, why)
		case !isGone && (!l.hasLayers(s) || !l.hasTag(s, s.signatureTag())):
			t.Errorf("%s has lost its platform or its signature", s.name)
		}
	}
}

func TestEveryReasonToStayHasAColumn(t *testing.T) {
	t.Parallel()
	// These two say that the Keeper cannot tell, and no setting or request gives them. They must count like a column.
	isCovered := map[deletion.Reason]bool{
		deletion.MaybePulled:   deletion.Finding{Reason: deletion.MaybePulled}.IsUse(),
		deletion.TooManyOwners: deletion.Finding{Reason: deletion.TooManyOwners}.IsBinding(),
	}
	for _, column := range listStayReasons() {
		isCovered[column.reason] = column.reason != ""
	}
	files, _ := filepath.Glob("internal/deletion/*.go") // the pattern is valid
	declaration := regexp.MustCompile(`(\w+) +Reason = "(.*)"`)
	declared := 0
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range declaration.FindAllStringSubmatch(string(source), -1) {
			declared++
			if !isCovered[deletion.Reason(match[2])] {
				t.Errorf("deletion.%s needs a column in listStayReasons", match[1])
			}
		}
	}
	if want := len(isCovered) - 1; declared < want { // the control has no reason
		t.Errorf("found the declarations of only %d of %d reasons", declared, want)
	}
}

func TestPruningAtACentreSparesPinsAndGivesGrace(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		upstream := h.outside(0, registrytest.Plain)
		repo := upstream.Host + "/app"
		pinned := upstream.Image("app", "amd64", []int{100}, "v1")
		pruned := upstream.Image("app", "amd64", []int{101}, "v2")
		upstream.Image("app", "amd64", []int{102}, "v3")
		h.sync(0, admin.Sync{Repo: repo, Prune: true})
		h.synced(0, repo)
		h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-1","repo":%q}`, repo))
		shop := h.newShopForAllRepositories()
		h.awaitShop(admin.SiteComplete, "", image{digest: pruned.Digest})
		h.pin(0, admin.Pin{Zone: defaultZone, Repo: repo, Tag: "v1"})

		upstream.Tag("app", "v1", "")
		upstream.Tag("app", "v2", "")
		want := []admin.SyncFailure{{Repo: repo, Tag: "v1", Why: "pinned for zone default"}}
		if status := h.again(0, repo); status.State != admin.SyncCurrent || status.Pruned != 1 || !slices.Equal(status.Kept, want) {
			t.Fatalf("the sync's status is %+v", status)
		}
		shop.awaitLeaving("v2", func(tag sitelist.LeavingTag) bool { return tag.Until.After(time.Now()) })
		h.nodes[0].Stop()
		shop.mustPull(upstream, "app", "v1", pinned.Digest)
		shop.mustPull(upstream, "app", "v2", pruned.Digest)
	})
}

func TestASitesOwnPinKeepsATagAndFollowsTheCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		first := newImage(100)
		for _, tag := range []string{"v1", "v2", "v3"} {
			h.publish("pos/till", tag, first)
			h.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-1","repo":"pos/till","tag":%q}`, tag))
		}
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", first)
		shop.pin(0, admin.Pin{Zone: defaultZone, Repo: "pos/till", Tag: "v1"})
		h.administer(http.MethodDelete, "site-pins?site=shop-1&repo=pos/till&tag=v1", "")
		shop.awaitLeaving("v1", func(tag sitelist.LeavingTag) bool { return !tag.Until.IsZero() })
		h.administer(http.MethodPatch, "sites?site=shop-1", `{"grace":0}`)
		shop.awaitLeaving("v1", func(tag sitelist.LeavingTag) bool { return tag.Kept && tag.Until.IsZero() })
		if err := shop.tagged("pos/till", "v1", first.digest); err != nil {
			t.Fatal(err)
		}

		second := newImage(101)
		h.publish("pos/till", "v1", second)
		shop.nodes[0].Stop() // forgets when the tag was last checked
		shop.restart(0)
		shop.await("the tag to follow the centre", func() error {
			return errors.Join(shop.tryPull(0, "pos/till", "v1", second), shop.tagged("pos/till", "v1", second.digest))
		})
		h.nodes[0].Stop()
		shop.pull(0, "pos/till", "v1", second)
	})
}
