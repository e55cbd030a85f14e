package mesh_test

import (
	"bytes"
	"encoding/binary"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// awaitEntryNode returns the node that has staged the first part. It changes the end of the blob so that
// neither that node nor the upload's home owns it, and returns the owners too.
func (s *stagedUpload) awaitEntryNode() (entry *member, owners []*member) {
	s.t.Helper()
	until(s.t, "the staged bytes", func() bool {
		at := slices.IndexFunc(s.c.nodes, func(p *member) bool { return p.stagedBytes() == firstPartSize })
		entry = s.c.nodes[max(at, 0)]
		return at > 0
	})
	for i := uint32(0); len(owners) == 0 || slices.Contains(owners, entry) || slices.Contains(owners, s.c.nodes[0]); i++ {
		binary.BigEndian.PutUint32(s.content[stagedBlobSize-4:], i)
		s.digest, owners = digest.FromBytes(s.content), nil
		for _, n := range s.c.Ring().Owners(s.digest) {
			owners = append(owners, s.c.peer(n.ID))
		}
	}
	return entry, owners
}

// holdCopies makes the nodes accept no copy until release is called or the test ends.
func holdCopies(t *testing.T, nodes ...*member) (release func()) {
	released := make(chan struct{})
	for _, p := range nodes {
		p.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodPut {
				<-released
			}
			next.ServeHTTP(w, r)
		})
	}
	release = sync.OnceFunc(func() { close(released) })
	t.Cleanup(release)
	return release
}

func (s stagedUpload) confirm() {
	s.t.Helper()
	if _, err := s.c.nodes[0].blobs.Finish(s.t.Context(), s.u, firstPartSize, bytes.NewReader(s.content[firstPartSize:]), s.digest); err != nil {
		s.t.Fatal(err)
	}
}

func (s stagedUpload) awaitCopies(nodes []*member) {
	s.t.Helper()
	until(s.t, "the owners' copies", func() bool { return !slices.ContainsFunc(nodes, func(p *member) bool { return !p.holds(s.digest) }) })
}

func TestEntryNode(t *testing.T) {
	t.Parallel()
	begin := func(t *testing.T, prepare func(*cluster)) (s stagedUpload, entry *member, owners []*member) {
		c := newCluster(t, option{replicas: 2, patience: patientStaging}, "a", "a", "a", "a")
		prepare(c)
		s = startStagedUpload(t, c)
		entry, owners = s.awaitEntryNode()
		return s, entry, owners
	}

	simulateCase(t, "it confirms the push, and the owners follow", func(t *testing.T) {
		s, entry, owners := begin(t, func(*cluster) {})
		release := holdCopies(t, owners...)
		s.confirm()
		if entry.blobs.Stats().BytesStaged < firstPartSize {
			t.Error("the staged bytes were not used")
		}
		s.c.nodes[0].kill()
		owners[0].mustRead(t, s.content)
		release()
		s.awaitCopies(owners)
	})

	simulateCase(t, "it sends one copy, which the owners pass on", func(t *testing.T) {
		s, entry, owners := begin(t, func(*cluster) {})
		s.confirm()
		s.awaitCopies(owners)
		until(t, "the end of the relays", func() bool { return owners[0].blobs.Stats().CopiesPlaced == 1 })
		if sent := entry.blobs.Stats().BytesToPeers; sent > stagedBlobSize {
			t.Errorf("the entry node sent %d bytes for a blob of %d", sent, stagedBlobSize)
		}
	})

	simulateCase(t, "the first owner hangs", func(t *testing.T) {
		s, _, owners := begin(t, func(*cluster) {})
		holdCopies(t, owners[0])
		s.confirm()
		s.awaitCopies(owners[1:])
	})

	simulateCase(t, "it hangs", func(t *testing.T) {
		s, entry, owners := begin(t, func(*cluster) {})
		holdCopies(t, entry)
		s.confirm()
		s.awaitCopies(owners)
	})

	t.Run("it is late, but alone in its failure domain", func(t *testing.T) {
		t.Parallel()
		simnet.RunSimulated(t, func(t *testing.T) { // the owners must have their copies within slowReceiverDelay
			s, entry, owners := begin(t, func(c *cluster) {
				for _, p := range c.nodes[:3] {
					c.set(p, func(n *ring.Node) { n.Domain = "rack" })
				}
			})
			entry.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if r.Method == http.MethodPut {
					s.awaitCopies(owners)
				}
				next.ServeHTTP(w, r)
			})
			s.confirm()
			if !entry.holds(s.digest) {
				t.Error("the push was confirmed in one failure domain")
			}
			s.awaitCopies([]*member{entry})
		})
	})

	simulateCase(t, "it dies", func(t *testing.T) {
		s, entry, owners := begin(t, func(*cluster) {})
		entry.kill()
		s.finish(firstPartSize, owners...)
	})

	var usual string
	simnet.Run(t, func(t *testing.T) {
		_, first, _ := begin(t, func(*cluster) {})
		usual = first.id
	})
	for name, prepare := range map[string]func(*cluster){
		"it refuses": func(c *cluster) {
			c.peer(usual).tamperWithStaging(t, "", func(w http.ResponseWriter, r *http.Request, _ http.Handler) { http.NotFound(w, r) })
		},
		"it shares the failure domain": func(c *cluster) {
			for _, p := range []*member{c.nodes[0], c.peer(usual)} {
				c.set(p, func(n *ring.Node) { n.Domain = "rack" })
			}
		},
	} {
		simulateCase(t, name, func(t *testing.T) {
			s, entry, owners := begin(t, prepare)
			s.finish(firstPartSize, append(owners, entry)...)
			if entry.id == usual {
				t.Error("no other node was chosen")
			}
		})
	}
}

func TestUploadIsStagedInSecondZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, option{replicas: 2, patience: patientStaging}, "a", "a", "b", "b")
		c.surviveZone()
		s := startStagedUpload(t, c)
		entry, owners := s.awaitEntryNode()
		release := holdCopies(t, owners...)
		s.confirm()
		if c.zonesWith(s.digest) != "ab" || entry.blobs.Stats().BytesStaged != stagedBlobSize {
			t.Errorf("zones %q hold the blob, with %d staged bytes", c.zonesWith(s.digest), entry.blobs.Stats().BytesStaged)
		}
		// The manifest need not wait for the owners either.
		if err := c.nodes[0].blobs.ConfirmInTwoZones(t.Context(), func() ([]digest.Digest, error) { return []digest.Digest{s.digest}, nil }); err != nil {
			t.Error(err)
		}
		release()
		s.awaitCopies(owners)
		if c.crossZoneBytes.Load() > stagedBlobSize*11/10 {
			t.Errorf("%d bytes crossed the link for a blob of %d", c.crossZoneBytes.Load(), stagedBlobSize)
		}
	})
}

func TestZoneWithEarlierVersionDeclinesStaging(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		c := newDeltaCluster(t, u, option{replicas: 2, config: func(cfg *mesh.BlobsConfig) { cfg.Relatives = &pushRelatives{repo: "library/app", base: u.d1()} }}, "a", "b")
		c.surviveZone()
		home, other := c.nodes[0], c.nodes[1]
		home.hold(t, u.v1)
		other.hold(t, u.v1)
		var isAnswered atomic.Bool
		other.tamperWithStaging(t, http.MethodPatch, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(w, r)
			isAnswered.Store(true)
		})
		upload := startUpload(t, home)
		if _, err := home.blobs.Append(t.Context(), upload, 0, bytes.NewReader(u.v2)); err != nil {
			t.Fatal(err)
		}
		until(t, "the refusal", isAnswered.Load)
		if _, err := home.blobs.Finish(t.Context(), upload, -1, nil, u.d2()); err != nil || !other.holds(u.d2()) || c.crossZoneBytes.Load() > int64(len(u.v2)/2) {
			t.Errorf("%d bytes crossed the link for a layer of %d: %v", c.crossZoneBytes.Load(), len(u.v2), err)
		}
	})
}
