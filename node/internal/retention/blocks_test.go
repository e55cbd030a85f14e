package retention

import (
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func blockTable() settings.Table[admin.Block] {
	return settings.Table[admin.Block]{Prefix: "test-block/", Noun: "blocks", Max: 10}
}

func (m *testMesh) block(d digest.Digest, onlyIn ...string) digest.Digest {
	m.Helper()
	_, err := settings.Update(m.Context(), api.Settings(m.leader().Catalog), "ann", func(p *settings.Plan) error {
		return blockTable().Put(p, d.Encoded(), admin.Block{Block: sitelist.Block{Digest: d}, OnlyIn: onlyIn})
	})
	m.must(err)
	return d
}

// The release before a withdrawn one must not be purged: wheelodex/wheelodex#41.
func TestABlockedImageTakesNoRank(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: ["**"], newest: 2}`)
		m.block(m.push("app", "0"))
		m.push("app", "1")
		m.push("app", "2")
		m.block(m.push("app", "3"), "another")
		m.block(m.push("app", "4"))
		m.block(m.pushRelease("app", "5")[1]) // only its platform
		m.passDays(10)
		m.wantNames("app", "2 3 4 5")
		reasons, err := m.leader().service.ExplainTags("app", m.tags("app"))
		m.must(err)
		if !strings.HasPrefix(reasons["4"].Reason, "blocked") || !strings.HasPrefix(reasons["3"].Reason, "newest (the rule keeps 2)") {
			t.Errorf("4 stays as %q, and 3 as %q", reasons["4"].Reason, reasons["3"].Reason)
		}
	})
}

func TestABlockedImageIsNotTheLastImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: ["**"], for: 3d, untagged: 2d}`)
		m.push("versions", "1")
		m.block(m.push("versions", "2"))
		replaced := m.push("moved", "pinned")
		m.block(m.push("moved", "pinned"))
		good := m.push("digests")
		bad := m.block(m.push("digests"))
		m.passDays(12)
		m.wantNames("versions", "1")
		m.wantImages("moved", true, replaced)
		m.wantImages("digests", true, good)
		m.wantImages("digests", false, bad)
	})
}

func TestABlockedTagDoesNotReplaceTheLastUntaggedImage(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: ["**"], untagged: 2d}`)
		m.block(m.push("blocked", "1"))
		m.push("sound", "1")
		s := m.newService()
		for repo, want := range map[string]bool{"blocked": true, "sound": false} {
			if got := s.MustStay(repo, m.push(repo)); got != want {
				m.Errorf("the untagged image of %s stays: %t", repo, got)
			}
			if cached := s.lastUntagged.Load(); cached == nil || cached.repo != repo {
				m.Errorf("the next read of %s would search it again", repo)
			}
		}
	})
}
