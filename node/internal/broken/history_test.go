package broken

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// expireUnkept deletes every image of the repositories a to c that has no reason to stay. No recall can undo that.
func (l *releaseLab) expireUnkept(keepReleases int, isForSites bool) (expired []string) {
	var p deletion.Protection
	p.SitePins, _ = l.ListSitePins()
	p.Pins = []deletion.Pin{{
		IsForSites: isForSites, SelectsRepository: p.SitePins[0].SelectsRepository,
		SelectTags: func(*metadata.TagView, string) (func(string) bool, error) {
			return func(string) bool { return true }, nil
		},
	}}
	for _, repo := range []string{"a", "b", "c"} {
		l.must(l.catalog.ViewTags(func(view *metadata.TagView) error {
			keeper, err := p.WithKeptReleases(keepReleases).NewKeeper(view, repo)
			l.must(err)
			stored, err := view.Manifests(repo)
			for _, d := range stored {
				reasons, err := keeper.FindReasons(d, deletion.Criteria{})
				l.must(err)
				if len(reasons) == 0 {
					expired = append(expired, l.nameOf(d))
				}
			}
			return err
		}))
	}
	slices.Sort(expired)
	for _, name := range expired {
		l.runStep("rm:" + name)
	}
	return expired
}

// offeredSet names the images of a, b and c.
type offeredSet [3]string

// releaseHistory is an oracle that knows no times: each set that the tags have named together counts as released.
type releaseHistory struct {
	*releaseLab
	random      *rand.Rand
	offered     []offeredSet // oldest first; a recall drops those after its result
	isWithdrawn map[string]bool
}

func (h *releaseHistory) readTags() (set offeredSet) {
	for i, repo := range []string{"a", "b", "c"} {
		tag, err := h.catalog.TagHere(repo, "stable")
		h.must(err)
		set[i] = h.nameOf(tag.Digest)
	}
	return set
}

func (h *releaseHistory) isGood(set offeredSet) bool {
	return !slices.ContainsFunc(set[:], func(name string) bool { return h.isWithdrawn[name] })
}

// releaseIn moves the tags of repos, which is a string of their letters, in one step.
func (h *releaseHistory) releaseIn(repos string) {
	pauses := []time.Duration{0, time.Second, 5 * time.Minute, 11 * time.Minute}
	time.Sleep(pauses[h.random.IntN(len(pauses))])
	var names []string
	for _, repo := range repos {
		names = append(names, fmt.Sprintf("%c%d", repo, len(h.digests)))
	}
	h.release(names)
	h.offered = append(h.offered, h.readTags())
}

func (h *releaseHistory) recallAndCheck(name string) {
	h.expireUnkept(0, true)
	h.isWithdrawn[name] = true
	remark := h.recall(name)
	got := h.readTags()
	at := slices.Index(h.offered, got)
	if at < 0 || h.isGood(got) != slices.ContainsFunc(h.offered, h.isGood) {
		h.t.Fatalf("the recall of %s gave %v (%s); offered %v, withdrawn %v", name, got, remark, h.offered, h.isWithdrawn)
	}
	h.offered = h.offered[:at+1]
	if !h.isGood(got) {
		h.releaseIn("abc")
	}
}

func (h *releaseHistory) runRandomStep() {
	member := h.random.IntN(3)
	current := h.readTags()[member]
	earlier := h.offered[h.random.IntN(len(h.offered))][member]
	switch n := h.random.IntN(14); {
	case n < 6:
		h.releaseIn(current[:1])
	case n < 8:
		h.releaseIn(strings.Replace("abc", current[:1], "", 1))
	case n < 9:
		h.isWithdrawn[current] = true
		h.runStep("rm:" + current)
		h.expireUnkept(0, true)
		h.releaseIn(current[:1])
	case n < 12:
		h.recallAndCheck(current)
	case earlier != current:
		h.isWithdrawn[earlier] = true
		h.runStep("block:" + earlier)
	}
}

func TestARecallFindsAGoodSetAfterRandomHistories(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				lab := newReleaseLab(t, metadata.FeatureLevel, "")
				h := releaseHistory{releaseLab: lab, random: rand.New(rand.NewPCG(seed, 0)), isWithdrawn: map[string]bool{}}
				h.releaseIn("abc")
				for range 40 {
					h.runRandomStep()
				}
			})
		})
	}
}

func TestASlowTagReturnsAfterManyMovesOfAnother(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "a1+b1 a2+b2")
		for i := 3; i < 220; i++ {
			l.runStep(fmt.Sprint("a", i))
			if i%50 == 0 {
				l.expireUnkept(1, true)
			}
		}
		l.recall("b2")
		l.expectServed("a1 b1")
	})
}

func TestHowManyReleasesStay(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		level        uint32
		keepReleases int
		isForSites   bool
		wantExpired  string
	}{
		"sites":                {metadata.FeatureLevel, 0, true, "[]"},
		"a zone":               {metadata.FeatureLevel, 0, false, "[a1 a2]"},
		"sites, set":           {metadata.FeatureLevel, 2, true, "[a1]"},
		"a zone, set":          {metadata.FeatureLevel, 2, false, "[a1]"},
		"sites of an old mesh": {state.LevelLifecycle, 0, true, "[a1 a2]"},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, row.level, "a1 a2 a3 a4")
				if got := fmt.Sprint(l.expireUnkept(row.keepReleases, row.isForSites)); got != row.wantExpired {
					t.Errorf("%s expired, want %s", got, row.wantExpired)
				}
			})
		})
	}
}

func TestARecallPrefersAnIndexWithThePlatformOfTheSites(t *testing.T) {
	t.Parallel()
	for architectures, want := range map[string]string{"arm64 amd64 arm64": "a0", "amd64 amd64 arm64": "a1", "arm64 amd64 amd64": "a1"} {
		t.Run(architectures, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, metadata.FeatureLevel, "")
				pins, _ := l.ListSitePins()
				pins[0].Platforms = []v1.Platform{{OS: "linux", Architecture: "arm64"}}
				l.ListSitePins = func() ([]recall.SitePin, error) { return pins, nil }
				for i, architecture := range strings.Fields(architectures) {
					const index = `{"schemaVersion":2,"manifests":[{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":%q}}]}`
					child := fmt.Sprint("child", i)
					l.push("a", child)
					l.put("a", fmt.Sprint("a", i), oci.TypeIndex, fmt.Sprintf(index, oci.TypeImage, l.digests[child], architecture), []string{"stable"})
				}
				l.recall("a2")
				l.expectServed(want)
			})
		})
	}
}

func TestARecallOfAnEarlierImageReturnsItsBlockedSuccessor(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "a1+b1 a2+b2 a3+b3 block:a3 block:b2")
		var change admin.BlockChange
		change.Block.Digest = l.digests["b2"]
		l.must(l.FindRollbacks(t.Context(), &change))
		forged := change.Together[0]
		forged.Cause = "b:stable"
		if err := l.RollBack(t.Context(), forged); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("with a cause that is not blocked: %v", err)
		}
		l.must(l.RollBack(t.Context(), change.Together[0]))
		l.expectServed("a1 b1")
	})
}

func TestOverlappingGroupsGetOnePlan(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "a1+c1+d1 d2 a2+c2 a3 block:d2")
		l.recall("a3")
		l.expectServed("a1 c1 d1")
	})
}
