package fleet

import (
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// readTestBlocks is a DirectiveSource that blocks one digest for each setting of setTestBlock.
func readTestBlocks(from settings.Reader, into *sitelist.Directives) error {
	records, err := from.List("test-block/")
	for _, r := range records {
		into.Blocks = append(into.Blocks, sitelist.Block{Digest: digest.FromString(r.Key), Reason: string(r.Value), Added: time.Unix(int64(r.Revision), 0).UTC()})
	}
	return err
}

// setTestBlock adds a block, or removes it if reason is nil. Add blocks in the order of their names.
func (m *testMesh) setTestBlock(name string, reason []byte) {
	m.Helper()
	_, err := m.catalog.Change(m.Context(), "", metadata.Change{Key: "test-block/" + name, Value: reason})
	m.must(err)
}

func (s *testSite) pollWithDirectives(wait string) reply {
	return s.poll(0, wait+"&directives="+s.list.Directed().Hash)
}

func TestDirectivesReachOnlySitesThatLackThem(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		s, old := m.addSite("new", "**"), m.addSite("old", "**")
		s.update()
		old.update()
		m.want(s.pollWithDirectives("0"), 204, "")
		answer := make(chan reply, 1)
		go func() { answer <- s.pollWithDirectives("5m") }()
		m.await("the poll", func() bool { return m.nodes[0].WaitingPolls() > 0 })
		m.setTestBlock("a", []byte("bad"))
		if got := s.apply(<-answer); len(got.Directed().Blocks) != 1 || got.Hash != old.list.Hash {
			t.Fatalf("got %+v", got)
		}
		m.want(s.pollWithDirectives("0"), 204, "")
		m.want(old.poll(0, "0"), 204, "")
		s.list.Hash = ""
		if got := s.apply(s.pollWithDirectives("0")); got.Directives != nil || len(s.list.Directed().Blocks) != 1 {
			t.Fatalf("unchanged directives: got %+v, and have %+v", got.Directives, s.list.Directives)
		}
		m.setTestBlock("a", nil)
		s.apply(s.pollWithDirectives("5m"))
		if s.list.Directed().Hash != sitelist.NoDirectives {
			t.Fatalf("after the removal: %+v", s.list.Directives)
		}
	})
}

func TestAReportConfirmsOnlyTheBlocksThatTheSiteHad(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		s, old := m.addSite("new", "**"), m.addSite("old", "**")
		m.setTestBlock("a", []byte("bad"))
		m.setTestBlock("b", []byte("bad"))
		s.apply(s.pollWithDirectives("0"))
		s.report(1, sitelist.Report{}.WithDirectives(s.list))
		old.update()
		old.report(0, sitelist.Report{Complete: old.list.Hash, Current: old.list.Hash, Version: "v0.3.0"})
		m.setTestBlock("b", nil)
		m.setTestBlock("b", []byte("bad"))
		e, err := m.nodes[0].syncEvaluation(t.Context())
		m.must(err)
		list, err := m.nodes[0].SurveyBlocks(t.Context(), []admin.Block{{Block: e.directives.Blocks[0]}, {Block: e.directives.Blocks[1]}})
		m.must(err)
		if list.Blocks[0].Sites.Confirmed != 1 || list.Blocks[1].Sites.Confirmed != 0 || len(list.Unconfirmed) != 2 || !strings.Contains(list.Unconfirmed[1].Why, "upgrade") {
			t.Fatalf("%+v", list)
		}
	})
}

func TestANewBlockAdvancesTheLineage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 64)
		s := m.addSite("shop", "**")
		before := s.apply(s.pollWithDirectives("0"))
		m.setTestBlock("a", []byte("bad"))
		if after := s.apply(s.pollWithDirectives("5m")); before.Lineage.DescendsFrom(after.Lineage) {
			t.Fatal("a snapshot of the running centre from before the block would lift it unnoticed")
		}
	})
}
