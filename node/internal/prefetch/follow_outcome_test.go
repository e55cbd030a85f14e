package prefetch

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// offlineRepo is the repository app of an offline upstream. It has the tags through which Homes
// reaches each manifest.
type offlineRepo struct {
	Mirror
	Catalog
	homes map[digest.Digest][]string
}

func (offlineRepo) OnlineRepos(string) func(string) bool { return nil }

func (offlineRepo) Names() func(string) bool { return func(string) bool { return true } }

func (r offlineRepo) ImagesIn(_ context.Context, _ metadata.Scope, _ func(string) bool, fn func(string, digest.Digest, []string) bool) error {
	for d, tags := range r.homes {
		fn("app", d, tags)
	}
	return nil
}

func (r offlineRepo) HomesWithDigests(ds []digest.Digest, see func(int, string, string) metadata.Look) error {
	for _, tag := range r.homes[ds[0]] {
		see(0, "app", tag)
	}
	return nil
}

func newOfflinePin(t *testing.T, homes map[digest.Digest][]string) (*Service, pin) {
	p, err := compilePin(admin.Pin{Repo: "app", Tag: "v*"}, "app")
	if err != nil {
		t.Fatal(err)
	}
	p.namesUpstream = true
	r := offlineRepo{homes: homes}
	return &Service{cfg: Config{Mirror: r, Catalog: r}}, p
}

// TestOfflinePinStaysIncomplete: only a push of something that the pin covers ends that.
func TestOfflinePinStaysIncomplete(t *testing.T) {
	for name, row := range map[string]struct {
		pushed     digest.Digest
		tags       []string
		isComplete bool
	}{
		"nothing":                 {"one", []string{"v1"}, false},
		"another tag":             {"two", []string{"nightly"}, false},
		"the missing image":       {"two", []string{"v2"}, true},
		"a tag of a stored image": {"one", []string{"v1", "v2"}, true},
	} {
		homes := map[digest.Digest][]string{"one": {"v1"}}
		s, p := newOfflinePin(t, homes)
		contents, err := s.fingerprintContents(t.Context(), p)
		if err != nil {
			t.Fatal(err)
		}
		homes[row.pushed] = row.tags
		c := &pinCheck{service: s, pins: []pin{p}, upstreams: map[int]followStatus{}, outcomes: map[string]followOutcome{
			p.followRule().rowID(): {Failure: "app:v2: no route", IsIncomplete: true, Contents: contents},
		}}
		err = c.assessUpstreams(t.Context())
		if got := c.upstreams[0]; err != nil || (got.why == "") != row.isComplete || !strings.Contains(got.why+got.warning, "app:v2") {
			t.Errorf("after a push of %s: %+v, %v", name, got, err)
		}
	}
}

// TestGuessedTagRequiresNoImage: the leader would release the links of such an image at once.
func TestGuessedTagRequiresNoImage(t *testing.T) {
	s, p := newOfflinePin(t, map[digest.Digest][]string{"guessed": {"nightly", metadata.AnyTag}, "pinned": {"v1", metadata.AnyTag}})
	required, err := s.requiredImages(t.Context(), []pin{p})
	if err != nil || len(required) != 1 || required[0].digest != "pinned" {
		t.Errorf("required: %+v, %v", required, err)
	}
}

func TestAPinThatReliesOnASyncIsCompleteOnlyAfterItsSuccess(t *testing.T) {
	earlier := time.Unix(1e9, 0)
	for name, row := range map[string]struct {
		last         admin.SyncStatus
		why, warning string
	}{
		"current":              {last: admin.SyncStatus{State: admin.SyncCurrent}},
		"changed since":        {last: admin.SyncStatus{Succeeded: earlier}, why: "has not copied"},
		"never successful":     {last: admin.SyncStatus{State: admin.SyncBehind}, why: "has not copied"},
		"a tag has failed":     {last: admin.SyncStatus{State: admin.SyncBehind, Succeeded: earlier, Failures: []admin.SyncFailure{{Tag: "v2"}}}, why: "has not copied"},
		"the upstream is down": {last: admin.SyncStatus{State: admin.SyncBehind, Succeeded: earlier, Failures: []admin.SyncFailure{{}}}, warning: "is behind"},
	} {
		f := newFollowedPin(t, admin.Pin{Repo: "app"})
		f.outcome = followOutcome{NeedsSync: true}
		f.sync = &row.last
		if got := f.status(); !says(got.why, row.why) || !says(got.warning, row.warning) {
			t.Errorf("%s: the status is %+v; want the reason %q and the warning %q", name, got, row.why, row.warning)
		}
	}
}

func TestACheckThatMayHaveMissedImagesSaysSo(t *testing.T) {
	tags := taggedImages{{"app", "v1"}: "one"}
	for name, row := range map[string]struct {
		check        upstreamCheck
		why, warning string
	}{
		"no tag":                   {},
		"only another platform":    {check: upstreamCheck{current: tags}, why: "has no image"},
		"only a blocked image":     {check: upstreamCheck{current: tags, blockedTag: "app:v1"}, warning: "app:v1 is blocked"},
		"a doubtful list":          {check: upstreamCheck{repos: mirror.RepositoryList{Caveat: "no catalog"}}, warning: "no catalog"},
		"a list known to be short": {check: upstreamCheck{repos: mirror.RepositoryList{Caveat: "cut off", IsPartial: true}}, why: "cut off"},
	} {
		outcome := followOutcome{}.withCheckResult(&row.check, nil)
		if got := new(Service).assessOutcome(pin{}, outcome, row.check.current); !says(got.why, row.why) || !says(got.warning, row.warning) {
			t.Errorf("%s: the status is %+v; want the reason %q and the warning %q", name, got, row.why, row.warning)
		}
	}
}
