package census

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

// hookedReplica calls beforeRead with the number of each read of uses, from 1.
type hookedReplica struct {
	Catalog
	reads      *int
	beforeRead func(number int) error
}

func (r hookedReplica) BlobUses(ds []digest.Digest) ([]metadata.BlobUse, error) {
	*r.reads++
	if err := r.beforeRead(*r.reads); err != nil {
		return nil, err
	}
	return r.Catalog.BlobUses(ds)
}

func TestCheckAsksTheMembersAndReportsOnlyNewLosses(t *testing.T) {
	m := newIdleMesh(t, "a1 a2", "", "")
	held := m.push("held", time.Now(), "a2")
	vanished := m.push("vanished", time.Now())
	recorded := m.push("recorded", time.Now())
	m.commit(recorded, metadata.BlobUse{IsWanted: true, IsLost: true})
	deleted := m.push("deleted while the members are asked", time.Now())
	want := map[digest.Digest]Availability{held: Available, vanished: Lost, recorded: Lost, deleted: Unwanted, digest.FromString("unknown"): Unwanted}
	c := m.running["a1"]
	c.cfg.Catalog = hookedReplica{c.cfg.Catalog, new(int), func(number int) error {
		if number == 2 {
			m.commit(deleted, metadata.BlobUse{})
		}
		return nil
	}}

	got, err := c.Check(t.Context(), slices.Collect(maps.Keys(want)))

	if _, damaged, _ := c.takeInbox(); err != nil || !maps.Equal(got, want) || !slices.Equal(damaged, []digest.Digest{vanished}) {
		t.Errorf("the check gives %v, %v, and reports %v; want %v, and a report of %s", got, err, damaged, want, vanished)
	}
	if m.asked != 8 {
		t.Errorf("the members were asked about %d blobs; want both about the 4 that were wanted", m.asked)
	}
}

func TestAnInterruptedCheckCallsNoBlobAvailable(t *testing.T) {
	for _, failingRead := range []int{1, 2, 0} { // with 0, the context ends
		m := newIdleMesh(t, "a1", "", "")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c := m.running["a1"]
		c.cfg.Catalog = hookedReplica{c.cfg.Catalog, new(int), func(number int) error {
			if failingRead == 0 {
				cancel()
			}
			if number == failingRead {
				return oci.ErrUnavailable
			}
			return nil
		}}

		if got, err := c.Check(ctx, []digest.Digest{m.push("layer", time.Now(), "a1")}); err == nil {
			t.Errorf("with the failing read %d, the check gives %v; want an error", failingRead, got)
		}
	}
}

func TestAMovingBlobIsShortWhileAMemberOrItsBucketIsInDoubt(t *testing.T) {
	r := newTestMesh(t, "a1 a2 b1 b2 b3", 2, maxEntries).ring
	for name, row := range map[string]struct {
		bucketZones        []string
		hasSilent, isShort bool
	}{
		"all have answered":  {},
		"a member is silent": {hasSilent: true, isShort: true},
		"the bucket is down": {bucketZones: []string{"a"}, isShort: true},
	} {
		at := location{placement: r.PlaceWithBucket(digest.FromString("layer"), row.bucketZones, nil), hasSilent: row.hasSilent}
		at.holders = slices.DeleteFunc(r.Nodes(), func(n ring.Node) bool { return containsNode(at.placement.Homes, n.ID) })

		if at.isShort() != row.isShort {
			t.Errorf("%s: a blob on %v is short: %t; want %t", name, at.holders, at.isShort(), row.isShort)
		}
	}
}
