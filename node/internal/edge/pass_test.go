package edge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestAGroupSwitchesInOneTransactionAndNeverAheadOfItsSignature(t *testing.T) {
	type row struct {
		tags int
		want []int // the sizes of the transactions
	}
	runRows(t, map[string]row{
		"the signature fits": {tags: 1, want: []int{2}},
		"the largest group":  {tags: sitelist.MaxGroupSize, want: []int{1, sitelist.MaxGroupSize}},
	}, func(m *testMesh, r row) {
		signed, _ := m.copyList("a:sig=2 a:v=1")
		images := []sitelist.Image{signed.Images[0]}
		for i := range r.tags {
			images = append(images, inGroup(newImage("1").as(fmt.Sprint("a:v", i)))...)
		}
		catalog := &recordingCatalog{Catalog: m.catalog}
		m.cfg.Catalog = catalog

		m.apply(images...)

		var sizes []int
		for _, targets := range catalog.written {
			sizes = append(sizes, len(targets))
		}
		if !slices.Equal(sizes, r.want) {
			m.t.Errorf("the transactions set %v tags, want %v", sizes, r.want)
		}
	})
}

// laggingCatalog cannot catch up with the leader while the tag a:v names one image.
type laggingCatalog struct {
	*metadata.Catalog
	while digest.Digest
}

func (c laggingCatalog) Sync(ctx context.Context) error {
	if tag, _ := c.TagHere("a", "v"); tag.Digest == c.while {
		return oci.ErrUnavailable
	}
	return c.Catalog.Sync(ctx)
}

// A switch returns once this replica has it, so no Sync follows it.
func TestALaggingReplicaSwitchesNoTag(t *testing.T) {
	type row struct {
		served     string
		incomplete int
	}
	runRows(t, map[string]row{"before the switch": {"1", 1}, "after it": {"2", 0}}, func(m *testMesh, r row) {
		m.applyInTurn("a:v=1")
		p := m.preparePass("a:v=2")
		m.cfg.Catalog = laggingCatalog{Catalog: m.catalog, while: digestOf(r.served)}

		m.must(p.run(m.t.Context()))

		m.expectTags("a:v=" + r.served)
		if result := p.snapshot(); len(result.Incomplete) != r.incomplete {
			m.t.Errorf("the result is %+v, want %d incomplete tags", result, r.incomplete)
		}
	})
}

// unreadableStore fails to list the settings.
type unreadableStore struct{ settings.Store }

func (unreadableStore) List(string) ([]settings.Record, error) { return nil, oci.ErrUnavailable }

func TestAnUnreadableLedgerPermitsNothing(t *testing.T) {
	runRows(t, map[string]func(*testMesh, *pass) error{
		"a switch":  func(m *testMesh, p *pass) error { return p.checkNotSuperseded(m.t.Context()) },
		"a loss":    func(m *testMesh, _ *pass) error { return m.OnLoss(m.t.Context(), nil) },
		"an expiry": func(m *testMesh, _ *pass) error { return m.deleteExpired(m.t.Context(), m.now()) },
		"a deletion": func(m *testMesh, _ *pass) error {
			return m.deleteBrokenImage(m.t.Context(), imageRef{"a", digestOf("1")})
		},
		"room": func(m *testMesh, _ *pass) error { return m.MakeRoomForImport(m.t.Context(), layerSize, nil, false) },
		"the runs": func(m *testMesh, _ *pass) error {
			_, err := NewSite(SiteConfig{Applier: m.Applier}).readServedTags(nil)
			return err
		},
	}, func(m *testMesh, step func(*testMesh, *pass) error) {
		p := m.preparePass("a:v=1")
		m.cfg.Ledger = NewLedgerStore(unreadableStore{m.cfg.Ledger.store})

		if err := step(m, p); !errors.Is(err, oci.ErrUnavailable) {
			m.t.Errorf("the step gives %v, want the error of the read", err)
		}
		if m.IsTagOmitted(m.t.Context(), "a", "v") {
			m.t.Error("the tag list omits a tag, want all listed")
		}
	})
}

func TestOnlyAFinishedPassOfTheNewestListSaysWhetherThatIsComplete(t *testing.T) {
	type row struct {
		list, newer        string
		isDone, isFinished bool
		want               string // the list that is complete afterwards
	}
	const first, second = "a:v=1", "a:v=1 a:w=1"
	runRows(t, map[string]row{
		"all is done":                {list: second, isDone: true, isFinished: true, want: second},
		"it is cancelled at its end": {list: second, isDone: true, want: first},
		"it is superseded":           {list: second, newer: "a:v=2", isDone: true, isFinished: true, want: first},
		"a new list lacks an image":  {list: second, isFinished: true, want: first},
		"a complete list lost one":   {list: first, isFinished: true},
		"its check is cancelled":     {list: first, want: first},
	}, func(m *testMesh, r row) {
		m.applyInTurn(first)
		p := m.preparePass(r.list)
		for _, e := range p.entries {
			e.isDone = r.isDone
		}
		if r.newer != "" {
			m.preparePass(r.newer)
		}

		m.must(p.recordInLedger(m.t.Context(), removal{}, r.isFinished))

		var want sitelist.List
		if r.want != "" {
			want, _ = parseList(r.want)
		}
		if got := m.cfg.Ledger.loadOrLast().Scopes[""].Complete; got != want.Hash {
			m.t.Errorf("the complete list is %q, want that of %q, which is %q", got, r.want, want.Hash)
		}
	})
}

func TestAPassSurvivesALedgerThatForgetsAScope(t *testing.T) {
	runRows(t, map[string]string{"its own": "s", "the owner of its tag": "t"}, func(m *testMesh, forgotten string) {
		m.applyInTurn("scope=s a:v=1; scope=t a:v=1")
		p := m.preparePass("scope=s a:v=1")
		p.ledger, _ = m.cfg.Ledger.loadCopy(m.t.Context())
		clear(p.ledger.Tags)
		m.must(m.cfg.Ledger.update(m.t.Context(), func(l *ledger) error {
			delete(l.Scopes, forgotten)
			clear(l.Tags)
			return nil
		}))

		m.must(p.run(m.t.Context()))

		m.expectTags("a:v=1")
	})
}

func TestAPassRecordsTheRecallThatItHasFollowed(t *testing.T) {
	runRows(t, map[string]string{"a replacement under another tag": "a:v=bad,replaced a:w=1"}, func(m *testMesh, entries string) {
		m.applyInTurn("a:v=bad")
		list, opts := m.copyList("a:w=1 !bad")
		list.Images = parseEntries(entries)
		list.Hash = list.ComputeHash()

		m.applyList(list, opts)

		if got := m.cfg.Ledger.loadOrLast().Tags["a:v"].Followed.Blocked; got != digestOf("bad") {
			m.t.Errorf("the tag has followed the recall of %q, want that of its image", got)
		}
	})
}
