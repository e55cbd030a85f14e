package main

import (
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestPrintStatus holds what people read to what there is to know: how members
// stand, what is wrong, and what to do about it.
func TestPrintStatus(t *testing.T) {
	t.Parallel()
	s := admin.Status{
		Node:    admin.NodeStatus{ID: "1", Name: "a", Zone: "z", Version: "v1"},
		Cluster: admin.ClusterStatus{ID: "mesh", Replicas: 2},
		Health:  "ok",
		Disk:    admin.DiskStatus{Free: 150 << 10, Total: 9 << 30},
		Notes:   []string{"1 of 4 members down", "2 of 9 blobs have too few copies"},
		Votes:   admin.VotesStatus{Summary: "3 (1 down): pushes stop if one more is lost"},
		Members: []admin.MemberStatus{
			{ID: "1", Name: "a", Zone: "z", Role: "leader", State: "up", Standing: "in", Weight: 5, Address: "a:1", Version: "v1", Level: 5, Disk: admin.DiskStatus{Free: 3 << 30, Total: 9 << 30}},
			{ID: "2", Name: "b", Zone: "z", Role: "voter", State: "up", Standing: "draining", Weight: 5, Address: "b:1", Version: "v2", Level: 6, Disk: admin.DiskStatus{Free: 2 << 30, Total: 5 << 30}, Failing: &admin.Failing{Blobs: 2, Why: "the disk is full"}},
			{ID: "3", Name: "c", Zone: "z", Role: "voter", State: "down", Standing: "out", Weight: 5, Address: "c:1"},
			{ID: "4", Name: "d", Zone: "z", Role: "replica", State: "up", Standing: "out", Weight: 5, Address: "d:1"},
		},
		Transfers: []admin.TransferStatus{
			{Digest: digest.FromString("x"), From: admin.NodeName{Name: "a", Zone: "z"}, To: admin.NodeName{Name: "b", Zone: "y"}, Received: 1 << 20, Size: 64 << 20, Rate: 1 << 20},
			{Digest: digest.FromString("y"), From: admin.NodeName{Name: "5"}, To: admin.NodeName{Name: "b", Zone: "y"}, Size: 5, Repair: true},
		},
		TransfersTotal: 5,
		Zones: []admin.ZoneTraffic{
			{From: "y", To: "z", Pull: 3 << 20, Push: 1 << 19, Repair: 1 << 40, Rebalance: 1, Saved: 5 << 30,
				Deltas: map[string]int64{"made": 9, "fast": 3, "unknown_encoder": 2, "no_base": 5}},
			{From: "z", To: "y", Push: 100 << 20},
		},
	}
	var out strings.Builder
	if err := printStatus(&out, s); err != nil {
		t.Fatal(err)
	}
	want := `mesh     mesh
node     a (1), zone z, flotilla v1
health   ok
         1 of 4 members down
         2 of 9 blobs have too few copies
         b could not copy 2 blobs: the disk is full
votes    3 (1 down): pushes stop if one more is lost
copies   2 of each blob; 1 until 1 more member can store blobs
disk     150.0 KiB free of 9.0 GiB; least: b with 2.0 GiB free of 5.0 GiB

NAME  ZONE  ROLE       STATE         WEIGHT  FREE     VERSION  LEVEL  ADDRESS  ID
a     z     leader     up            5 GiB   3.0 GiB  v1       5      a:1      1
b     z     voter      up, draining  5 GiB   2.0 GiB  v2       6      b:1      2
c     z     voter      down, out     5 GiB   ?        ?        ?      c:1      3
d     z     non-voter  up, out       5 GiB   ?        ?        ?      d:1      4

FROM  TO  PULL     PUSH       REPAIR   REBALANCE  SAVED
y     z   3.0 MiB  512.0 KiB  1.0 TiB  1 B        5.0 GiB  7 layers whole: 5 without an earlier version, 2 from an unknown encoder
z     y   0 B      100.0 MiB  0 B      0 B        0 B

BLOB                 FROM   TO     DONE     SIZE      TIME LEFT  FOR
sha256:2d711642b726  a (z)  b (y)  1.0 MiB  64.0 MiB  1m3s       a client
sha256:a1fce4363854  5      b (y)  0 B      5 B       ?          repair
and 3 more
`
	if out.String() != want {
		t.Errorf("status prints\n%swant\n%s", out.String(), want)
	}
}

func TestStatusPrintsAProblemOnce(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	if err := printStatus(&out, admin.Status{Health: "an image is broken", Notes: []string{"an image is broken", "a sync is behind"}}); err != nil {
		t.Fatal(err)
	}
	if got := out.String(); strings.Count(got, "an image is broken") != 1 || !strings.Contains(got, "a sync is behind") {
		t.Errorf("the status is:\n%s", got)
	}
}
