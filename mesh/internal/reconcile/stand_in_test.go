package reconcile

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// newFilledMesh returns a mesh with 60 blobs on their homes, whose nodes evict all that they may. Each node is in the
// failure domain of one letter; "-" is none, and capitals are in a second zone.
func newFilledMesh(t *testing.T, domains string) *fakeMesh {
	var zones []string
	for _, letter := range domains {
		zones = append(zones, fmt.Sprint(letter >= 'A' && letter <= 'Z'))
	}
	m := newFakeMesh(t, 3, zones...)
	synctest.Wait()
	for i, letter := range domains {
		m.nodes[i].cacheSize = 1
		if letter != '-' {
			m.members[i].Domain = string(letter)
		}
	}
	for i := range 60 {
		d := digest.FromString(fmt.Sprint(i))
		for _, home := range m.Ring().Place(d, nil).Homes {
			m.addBlob(d, refWanted, m.node(home.ID))
		}
	}
	time.Sleep(time.Hour)
	return m
}

// limitRoom leaves the nodes room for so many more blobs, and half of another.
func (m *fakeMesh) limitRoom(blobs int, nodes ...int) {
	for _, i := range nodes {
		m.nodes[i].capacity = blobSize*int64(len(m.nodes[i].disk)+blobs) + blobSize/2
	}
}

func (m *fakeMesh) drain(nodes ...int) {
	for _, i := range nodes {
		m.members[i].Weight = 0
		m.members[i].Leaves = true
	}
}

// lose marks a node as out, and empties its disk.
func (m *fakeMesh) lose(i int) {
	m.members[i] = ring.Node{ID: m.members[i].ID, Zone: m.members[i].Zone, Down: true, Out: true}
	clear(m.nodes[i].disk)
}

// runPasses runs a pass on each live node of this version, and returns some sums.
func (m *fakeMesh) runPasses() (sum Health) {
	for i, n := range m.nodes {
		if m.members[i].Down {
			continue
		}
		time.Sleep(time.Second)
		h := n.mustRunPass()
		sum.Short += h.Short
		sum.OnlyHere += h.OnlyHere
		sum.Evicted += h.Evicted
		sum.Repaired += h.Repaired
		sum.BytesToMove += h.BytesToMove
		sum.CacheBlobs += h.CacheBlobs
	}
	return sum
}

// mustHeal requires that one round of passes makes all copies, and that the mesh then comes to rest.
func (m *fakeMesh) mustHeal() {
	m.t.Helper()
	var h Health
	for round := range 3 {
		h = m.runPasses()
		for d := range m.refs {
			holders := slices.DeleteFunc(m.Ring().Nodes(), func(n ring.Node) bool { return n.Leaves || !m.node(n.ID).Has(d) })
			if len(holders) < 3 || !ring.SpansDomains(holders) {
				m.t.Fatalf("after round %d, a blob is only on %v", round, holders)
			}
		}
	}
	if h.Short+h.OnlyHere+h.Evicted+h.Repaired+h.BytesToMove+h.CacheBlobs != 0 {
		m.t.Fatalf("the mesh is not at rest: %+v", h)
	}
}

func TestCopiesFindTheirHomes(t *testing.T) {
	for name, row := range map[string]struct {
		domains string
		change  func(*fakeMesh)
	}{
		"a server is replaced (apache/doris#1501)": {"aaabbbccc", func(m *fakeMesh) { m.drain(0, 1, 2) }},
		"a spare is lost":                          {"aaaabb", func(m *fakeMesh) { m.lose(5) }},
		"a spare is full":                          {"aaaabbb", func(m *fakeMesh) { m.limitRoom(0, 4); m.lose(5) }},
		"domains are named later": {"------", func(m *fakeMesh) {
			for i := range m.members {
				m.members[i].Domain = fmt.Sprint(i / 4)
			}
		}},
		"no second domain exists for a third copy (apache/hbase#3789)": {"aaaab", func(*fakeMesh) {}},
		"a drain meets full owners (minio/minio#13980)":                {"-------", func(m *fakeMesh) { m.limitRoom(0, 0, 1, 2); m.drain(6) }},
		"a repair meets full owners (openvstorage/alba#571)":           {"-------", func(m *fakeMesh) { m.limitRoom(0, 0, 1, 2); m.lose(6) }},
		"disks fill during the repair (cockroachdb/cockroach#21400)":   {"-------", func(m *fakeMesh) { m.limitRoom(2, 0, 1, 2); m.lose(6) }},
		"half of the nodes drain (cockroachdb/cockroach#25131)":        {"------", func(m *fakeMesh) { m.drain(0, 1, 2) }},
		"two zones drain at once (cubefs/cubefs#3498)":                 {"abcABC", func(m *fakeMesh) { m.limitRoom(0, 4); m.drain(0, 3) }},
		"the stand-in has the blob already (quantcast/qfs#237)": {"-----", func(m *fakeMesh) {
			for d := range m.refs {
				m.nodes[1].store(d)
			}
			m.limitRoom(0, 0)
			m.drain(4)
		}},
		"a disk is read-only":    {"-----", func(m *fakeMesh) { m.nodes[0].isFull.Store(true); m.lose(4) }},
		"the other zone is full": {"abcdAB", func(m *fakeMesh) { m.limitRoom(0, 4, 5); m.drain(0) }},
		"a full owner is a keeper": {"-----", func(m *fakeMesh) {
			for d := range m.refs {
				m.pinned[d] = 3
			}
			m.limitRoom(0, 0)
			m.drain(4)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newFilledMesh(t, row.domains)
				row.change(m)
				m.mustHeal()
				for _, n := range m.nodes {
					n.capacity = 0
					n.isFull.Store(false)
				}
				m.mustHeal()
				for d := range m.refs {
					for _, n := range m.nodes {
						if isHome := peers.ContainsNode(m.Ring().Place(d, nil).Homes, n.id); n.Has(d) != isHome {
							t.Fatalf("with room everywhere, %s has the blob: %t", n.id, !isHome)
						}
					}
				}
			})
		})
	}
}

func TestDrainNamesWhatItWaitsFor(t *testing.T) {
	for name, row := range map[string]struct {
		domains string
		isDown  bool
	}{
		"no node can stand in (cockroachdb/cockroach#16352)": {domains: "----"},
		"the second domain is full":                          {domains: "bbaaa"},
		"the second zone is full":                            {domains: "ABabc"},
		"an owner is down":                                   {domains: "-----", isDown: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newFilledMesh(t, row.domains)
				m.limitRoom(0, 1)
				m.members[1].Down = row.isDown
				m.drain(0)
				m.runPasses()
				want := AwaitedMembers{Full: []string{"node1"}}
				if row.isDown {
					want = AwaitedMembers{Silent: want.Full}
				}
				if h := m.nodes[0].mustRunPass(); h.OnlyHere == 0 || h.HeldBlobs != h.OnlyHere || fmt.Sprint(h.Awaited) != fmt.Sprint(want) {
					t.Errorf("%+v", h)
				}
			})
		})
	}
}
