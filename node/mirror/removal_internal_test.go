package mirror

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// hookedLinks changes a link only if beforeChange succeeds.
type hookedLinks struct {
	Catalog
	beforeChange func() error
}

func (l hookedLinks) ReleaseLink(ctx context.Context, repo string, d digest.Digest) error {
	if err := l.beforeChange(); err != nil {
		return err
	}
	return l.Catalog.ReleaseLink(ctx, repo, d)
}

func (l hookedLinks) MakeLinkPermanent(ctx context.Context, repo string, d digest.Digest) error {
	if err := l.beforeChange(); err != nil {
		return err
	}
	return l.Catalog.MakeLinkPermanent(ctx, repo, d)
}

type unreadableLinks struct{ Catalog }

func (unreadableLinks) HasLinkOfKind(string, metadata.LinkKind) (bool, error) {
	return false, oci.ErrUnavailable
}

func (unreadableLinks) LinkKind(string, digest.Digest) (metadata.LinkKind, error) {
	return metadata.LinkUnclassified, oci.ErrUnavailable
}

func TestUnreadableLinksAreNeitherReleasedNorPermanent(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "unreadable", func(m *loneMirror) {
		m.store(mirroredRepo, "a")
		m.Catalog = unreadableLinks{m.Catalog}
		if linked := m.listLinked(mirroredRepo); linked != "a" {
			m.t.Errorf("the links are %q; want a, and not as a permanent one", linked)
		}
		if err := m.ReleaseUnrequired(m.t.Context(), mirroredRepo); !errors.Is(err, oci.ErrUnavailable) {
			m.t.Errorf("the release returns %v; want the failure, so that it is repeated", err)
		}
	})
}

func TestASyncRequiresTheLinksOfItsOwnPlatforms(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "arm64", func(m *loneMirror) {
		m.putSetting("sync/0", admin.Sync{Repo: mirroredRepo, Platforms: []string{"linux/arm64"}})
		m.store(mirroredRepo, "a")
		m.store(mirroredRepo, "c")
		arm := m.store(mirroredRepo, "b")
		m.storeIndex("linux/amd64=a linux/arm64=b", "v1")
		m.storeIndex("linux/amd64=c", "v2")
		g, err := m.loadRepoGraph(m.t.Context(), mirroredRepo)
		m.check(err)

		for blob, isRequired := range map[string]bool{"a": false, "b": true, "c": false} {
			unrequired, err := g.unrequiredBlobs(m.t.Context(), digestSet{digest.FromString(blob): true}, m.Pinned)
			if err != nil || (len(unrequired) == 0) != isRequired {
				m.t.Errorf("of the blob %s, %v are not required: %v; want it required: %t", blob, unrequired, err, isRequired)
			}
		}

		m.Catalog = unreadableManifests{m.Catalog, arm, oci.ErrUnavailable}
		if unrequired, err := g.unrequiredBlobs(m.t.Context(), digestSet{digest.FromString("b"): true}, m.Pinned); err == nil {
			m.t.Errorf("with an unreadable image, %v are not required; want an error", unrequired)
		}
	})
}

// zeroVersion has the version of a node that has applied no change of the settings since its start.
type zeroVersion struct{ Catalog }

func (zeroVersion) SettingsVersion() uint64 { return 0 }

// singleRepoPages has one image in each of repos, and looks no further ahead than its caller wants.
type singleRepoPages struct {
	Catalog
	repos []string
}

func (c singleRepoPages) Images(_ context.Context, sees func(string) bool, visit func(string, digest.Digest, []string) bool) error {
	for _, repo := range c.repos {
		if sees(repo) && !visit(repo, digest.FromString("image"), nil) {
			break
		}
	}
	return nil
}

func TestAReleaseConsidersAllPagesOfRepositories(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "pages", func(m *loneMirror) {
		want := []string{mirroredRepo, "up.example/tool"}
		m.Catalog = singleRepoPages{m.Catalog, want}

		if repos, err := m.listOnlineRepos(m.t.Context()); err != nil || !slices.Equal(repos, want) {
			m.t.Errorf("the online repositories are %v, %v; want %v", repos, err, want)
		}
	})
}

func TestALinkIsReleasedOnlyIfNothingNeedsItAndTheUpstreamHasItsImage(t *testing.T) {
	t.Parallel()
	pin := func(m *loneMirror) { m.kept.Store("v1", nil) }
	move := func(m *loneMirror) {
		m.clientOf(mirroredRepo).moves.copying.Store(pendingMove{reference{mirroredRepo, "latest"}, m.store(mirroredRepo, "ab")}, nil)
	}
	removeUpstream := func(m *loneMirror) {
		_, err := m.settings.Change(m.t.Context(), "", settings.Change{Key: "upstream/up.example"})
		m.check(err)
	}
	answer := func(status int) func(*loneMirror) {
		return func(m *loneMirror) { m.statuses[digest.FromString("a").String()] = status }
	}
	meanwhile := func(change func(*loneMirror)) func(*loneMirror) {
		return func(m *loneMirror) { m.onHead = sync.OnceFunc(func() { change(m) }) }
	}
	failChanges := func(status int, errs ...error) func(*loneMirror) {
		return func(m *loneMirror) {
			answer(status)(m)
			var mu sync.Mutex // links change concurrently
			m.Catalog = hookedLinks{m.Catalog, func() (err error) {
				mu.Lock()
				defer mu.Unlock()
				if len(errs) > 0 {
					err = errs[0]
					errs = errs[1:]
				}
				return err
			}}
		}
	}
	for name, row := range map[string]struct {
		arrange    func(*loneMirror)
		linked     string // in upper case if the link is permanent
		mustRepeat bool
	}{
		"unneeded":         {func(*loneMirror) {}, "", false},
		"pinned":           {pin, "abs", false},
		"pinned meanwhile": {meanwhile(pin), "abs", false},
		"moving":           {move, "abs", true},
		"moving meanwhile": {meanwhile(move), "abs", true},
		"pinned meanwhile, at version 0": {func(m *loneMirror) {
			m.Catalog = zeroVersion{m.Catalog}
			meanwhile(pin)(m)
		}, "abs", false},
		"offline": {func(m *loneMirror) {
			m.goOffline()
			m.onHead = func() { m.t.Error("an offline upstream was asked") }
		}, "abcs", false},
		"offline meanwhile": {meanwhile((*loneMirror).goOffline), "abcs", false},
		"removed meanwhile": {meanwhile(removeUpstream), "ABCS", false}, // nothing can supply them again
		"lost":              {answer(http.StatusNotFound), "ABS", false},
		"no answer":         {answer(http.StatusBadRequest), "abcs", true},
		"synced":            {func(m *loneMirror) { m.runSync(admin.Sync{Tags: []string{"v1*"}}) }, "ab", false},

		// The link of s is the first to go.
		"a release fails":     {failChanges(http.StatusOK, oci.ErrUnavailable), "abcs", true},
		"a link is gone":      {failChanges(http.StatusOK, oci.ErrBlobUnknown), "s", false},
		"keeping fails":       {failChanges(http.StatusNotFound, oci.ErrUnavailable), "abcs", true},
		"lost links are gone": {failChanges(http.StatusNotFound, oci.ErrBlobUnknown, oci.ErrBlobUnknown, oci.ErrBlobUnknown), "abs", false},
		"offline after one link": {func(m *loneMirror) {
			m.Catalog = hookedLinks{m.Catalog, func() error {
				m.goOffline()
				return nil
			}}
		}, "abc", false},
		"removed at the leader": {func(m *loneMirror) {
			m.Catalog = hookedCatalog{m.Catalog, func() error {
				removeUpstream(m)
				return nil
			}}
		}, "abcs", true},
		"moving, and lost": {func(m *loneMirror) {
			move(m)
			answer(http.StatusNotFound)(m)
		}, "abs", true},
		"no leader": {func(m *loneMirror) {
			m.Catalog = hookedCatalog{m.Catalog, func() error { return oci.ErrUnavailable }}
		}, "abcs", true},
		"an earlier release of sites": {func(m *loneMirror) {
			m.store(mirroredRepo, "o", "v1")
			m.pinForSites("v1")
		}, "abs", false},
		"only an earlier release": {func(m *loneMirror) {
			pin(m)
			m.store(mirroredRepo, "ab", "v2")
			m.pinForSites("v2")
		}, "abcs", false},
		"unreadable pins": {func(m *loneMirror) {
			m.Pinned = func(string, []string) (bool, error) { return false, oci.ErrUnavailable }
		}, "abcs", true},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.store(mirroredRepo, "s", oci.ReferrersTag(m.store(mirroredRepo, "ab", "v1"))+".sig")
			m.store(mirroredRepo, "cb", "v2")
			m.store("own", "o", "v1")
			row.arrange(m)
			if repos, err := m.ReleasableRepos(m.t.Context()); err != nil || slices.Equal(repos, []string{mirroredRepo}) == (name == "offline") {
				m.t.Errorf("releasable: %v, %v", repos, err)
			}
			m.check(m.ReleaseUnrequired(m.t.Context(), "own"))
			err := m.ReleaseUnrequired(m.t.Context(), mirroredRepo)
			if linked := m.listLinked(mirroredRepo); linked != row.linked || (err != nil) != row.mustRepeat || m.listLinked("own") != "o" {
				m.t.Errorf("linked %q, want %q: %v", linked, row.linked, err)
			}
		})
	}
}

func (m *loneMirror) listLinked(repo string) (linked string) {
	for blob := range strings.SplitSeq("abcos", "") {
		if b := (oci.Descriptor{Digest: digest.FromString(blob)}); m.isLinked(repo, b, true) {
			linked += strings.ToUpper(blob)
		} else if m.isLinked(repo, b, false) {
			linked += blob
		}
	}
	return linked
}

// unclassifiedLinks has only links that were made below feature level 7.
type unclassifiedLinks struct{ Catalog }

func (unclassifiedLinks) LinkKind(string, digest.Digest) (metadata.LinkKind, error) {
	return metadata.LinkUnclassified, nil
}

func (unclassifiedLinks) HasLinkOfKind(_ string, kind metadata.LinkKind) (bool, error) {
	return kind == metadata.LinkUnclassified, nil
}

func TestLinksOfAnEarlierVersionGoWithTheirPinUnlessASyncMayOwnThem(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{"alone": "BCS", "beside a sync": "ABCS"} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.Catalog = unclassifiedLinks{m.Catalog}
			m.Protection = nil
			if name != "alone" && m.runSync(admin.Sync{Tags: []string{"x*"}}).State != admin.SyncCurrent {
				m.t.Errorf("the sync of an empty repository: %+v", m.LastSyncs())
			}
			m.store(mirroredRepo, "abs", "v1")
			m.store(mirroredRepo, "cb", "v2")
			m.store(mirroredRepo, "s", "v3")
			repos, err := oci.ParsePattern(mirroredRepo)
			m.check(err)
			m.ReleaseUnclassified(m.t.Context(), repos, func(tags []string) bool { return tags[0] == "v1" }, m.Pinned)
			time.Sleep(time.Second) // simulated, so the release has ended by then
			if linked := m.listLinked(mirroredRepo); linked != want {
				m.t.Errorf("linked %q, want %q", linked, want)
			}
		})
	}
}

type shortPages struct{ Catalog }

func (c shortPages) Tags(ctx context.Context, repo string, p metadata.Page) (metadata.List[string], error) {
	p.N = 1
	return c.Catalog.Tags(ctx, repo, p)
}

func TestASyncPrunesOnlyWhatTheUpstreamHasSurelyRemoved(t *testing.T) {
	t.Parallel()
	const all = "fixed other signature v1"
	loseRules := func(m *loneMirror) {
		fail := func(settings.Reader) (deletion.Protection, error) { return deletion.Protection{}, oci.ErrUnavailable }
		m.Protection = deletion.NewSource(m.catalog, m.settings, fail)
	}
	for name, row := range map[string]struct {
		arrange func(*loneMirror, *admin.Sync)
		want    string
	}{
		"removed":            {func(*loneMirror, *admin.Sync) {}, "fixed other"},
		"without --prune":    {func(_ *loneMirror, s *admin.Sync) { s.Prune = false }, all},
		"an empty list":      {func(m *loneMirror, _ *admin.Sync) { m.listed = nil }, all},
		"an incomplete list": {func(m *loneMirror, _ *admin.Sync) { m.statuses["v1"] = http.StatusOK }, "fixed other v1"},
		"a refusal":          {func(m *loneMirror, _ *admin.Sync) { m.statuses["v1"] = http.StatusForbidden }, "fixed other v1"},
		"running":            {func(m *loneMirror, _ *admin.Sync) { m.kept.Store("v1", nil) }, all},
		"running meanwhile":  {func(m *loneMirror, _ *admin.Sync) { m.onHead = func() { m.kept.Store("v1", nil) } }, all},
		"offline meanwhile":  {func(m *loneMirror, _ *admin.Sync) { m.onHead = m.goOffline }, all},
		"a revoked signature": {func(m *loneMirror, _ *admin.Sync) {
			m.kept.Store("v1", nil)
			m.listed = []string{"v1"}
		}, "fixed other v1"},
		"a kept signature": {func(m *loneMirror, _ *admin.Sync) {
			m.kept.Store(oci.ReferrersTag(m.encodeImage("a").Manifest.Digest)+".sig", nil)
		}, "fixed other signature"},
		"unreadable rules":     {func(m *loneMirror, _ *admin.Sync) { loseRules(m) }, all},
		"unreadable meanwhile": {func(m *loneMirror, _ *admin.Sync) { m.onHead = func() { m.isProtectionLost.Store(true) } }, all},
		"without Protection":   {func(m *loneMirror, _ *admin.Sync) { m.Protection = nil }, "fixed other"},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			signature := oci.ReferrersTag(m.store(mirroredRepo, "a", "v1")) + ".sig"
			m.store(mirroredRepo, "s", signature)
			m.store(mirroredRepo, "b", "fixed", "other")
			m.Catalog = shortPages{m.Catalog}
			m.listed = []string{"latest"}
			s := admin.Sync{Tags: []string{"v*", "f*"}, Prune: true}
			row.arrange(m, &s)
			status := m.runSync(s)
			tags, err := m.catalog.Tags(m.t.Context(), mirroredRepo, metadata.Page{N: 10})
			if got := strings.Replace(strings.Join(tags.Items, " "), signature, "signature", 1); got != row.want || status.Pruned != 4-len(tags.Items) {
				m.t.Errorf("%q stay, want %q: %+v, %v", got, row.want, status, err)
			}
			if status.Pruned > 0 && (len(status.Kept) == 0 || status.Kept[0].Tag != "fixed" || !strings.Contains(status.Kept[0].Why, string(deletion.Immutable))) {
				m.t.Errorf("the status explains %+v", status.Kept)
			}
			changes, _, err := m.catalog.HistoryAfter(0, 10)
			m.check(err)
			for _, c := range changes {
				if c.Digest == "" && c.By != metadata.RetentionActor {
					m.t.Errorf("sites would take %+v for a withdrawal", c)
				}
			}
		})
	}
}

func TestASignatureIsNotPrunedIfItsOwnProtectionIsUnreadable(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "once", func(m *loneMirror) {
		var failure error = oci.ErrUnavailable
		m.Protection = deletion.NewSource(m.catalog, m.settings, func(settings.Reader) (deletion.Protection, error) {
			err := failure
			failure = nil
			return deletion.Protection{}, err
		})
		client := m.clientOf(mirroredRepo)
		c := &repoCopier{tagCopier: newTagCopier(newCopySession(client, client.u), "app", copyRule{})}

		if found, err := c.findReasonToKeep(oci.ReferrersTag(digest.FromString("image")) + ".sig"); err == nil {
			m.t.Errorf("after one failed read, the reason to keep the tag is %q; want the failure", found)
		}
	})
}

func TestASyncCountsAllKeptTagsButExplainsOnlyTheFirst(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "running", func(m *loneMirror) {
		var tags []string
		for i := range maxListedKept + 1 {
			tags = append(tags, fmt.Sprint("v", i))
			m.kept.Store(tags[i], nil)
		}
		m.store(mirroredRepo, "a", tags...)
		m.listed = []string{"latest"}
		m.onHead = func() { m.t.Error("a kept tag has cost a request") }
		status := m.runSync(admin.Sync{Tags: []string{"v*"}, Prune: true})
		first := admin.SyncFailure{Repo: mirroredRepo, Tag: "v0", Why: string(deletion.Running) + " by a cluster"}
		if status.Removed != len(tags) || len(status.Kept) != maxListedKept || status.Kept[0] != first {
			m.t.Errorf("%+v", status)
		}
	})
}

func TestATagCountsAsRemovedByTheListOrElseByARequest(t *testing.T) {
	t.Parallel()
	signature := oci.ReferrersTag(digest.FromString("image")) + ".sig"
	for name, row := range map[string]struct {
		listed                         string
		listStatus, tagStatus, removed int
	}{
		"listed":           {signature, http.StatusOK, http.StatusNotFound, 0},
		"unlisted":         {"latest", http.StatusOK, http.StatusOK, 1},
		"no list, present": {"", http.StatusBadRequest, http.StatusOK, 0},
		"no list, absent":  {"", http.StatusBadRequest, http.StatusNotFound, 1},
	} {
		runWithMirror(t, name, func(m *loneMirror) {
			m.store(mirroredRepo, "s", signature)
			m.listed = []string{row.listed}
			m.statuses = map[string]int{"list": row.listStatus, signature: row.tagStatus}
			if status := m.runSync(admin.Sync{Tags: []string{"v1"}, Prune: true}); status.Removed != row.removed || status.Pruned != 0 {
				m.t.Errorf("%+v", status)
			}
		})
	}
}

func TestBlobsThatNoUpstreamCanSupplyAreEvictedLast(t *testing.T) {
	t.Parallel()
	runWithMirror(t, "ranks", func(m *loneMirror) {
		expect := func(blobs string, want mesh.EvictionRank) {
			m.t.Helper()
			for blob := range strings.SplitSeq(blobs, "") {
				if ranks, err := m.EvictionRanks([]digest.Digest{digest.FromString(blob)}); err != nil || ranks[0] != want {
					m.t.Errorf("%s has the rank %v, want %v: %v", blob, ranks, want, err)
				}
			}
		}
		m.setUpstream(admin.Upstream{Deny: []string{"denied"}})
		m.store(mirroredRepo, "tsn", "live")
		m.store(mirroredRepo, "u")
		m.store(mirroredRepo, "ds", "deleted")
		m.store("own", "os", "v1")
		m.store("up.example/denied", "x", "v1")
		m.answerByAccount("", http.StatusForbidden, http.StatusForbidden)
		_, denial := m.clientOf(mirroredRepo).registry.Head(m.t.Context(), "app", "deleted")
		for _, step := range []struct {
			answer error
			want   mesh.EvictionRank
		}{
			{oci.ErrUnavailable, mesh.RankTagged}, {oci.ErrManifestUnknown, mesh.RankIrreplaceable},
			{oci.ErrUnavailable, mesh.RankIrreplaceable}, {nil, mesh.RankTagged}, {denial, mesh.RankIrreplaceable},
		} {
			m.trackDeletion(m.t.Context(), reference{mirroredRepo, "deleted"}, step.answer)
			time.Sleep(time.Second) // simulated, so the mark is stored by then
			expect("d", step.want)
			expect("ts", mesh.RankTagged)
		}
		m.FindNeeded = func(blobs []digest.Digest) ([]bool, error) { return []bool{blobs[0] == digest.FromString("n")}, nil }
		expect("uz", mesh.RankUntagged)
		expect("nox", mesh.RankIrreplaceable)
		m.goOffline()
		expect("tu", mesh.RankIrreplaceable)
	})
}
