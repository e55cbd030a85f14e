package fleetcmd

import (
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestWhereIsComplete: only what may still come is waited for.
func TestWhereIsComplete(t *testing.T) {
	t.Parallel()
	part := func(kind, state string) admin.ImagePart {
		return admin.ImagePart{Kind: kind, State: state, Digest: digest.FromString(kind), Size: 8 << 20}
	}
	ship := func(z admin.ZoneParts) []admin.ZoneParts { z.Zone = "ship"; return []admin.ZoneParts{z} }
	for _, row := range []struct {
		found admin.Whereabouts
		want  string
		later bool
	}{
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2})}, "", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{part("manifest", admin.PartAbsent)}}, "the mesh does not have the image for", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{{Kind: "manifest", Platform: "unknown/unknown", State: admin.PartAbsent}}}, "", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{part("layer", admin.PartAbsent)}}, "push the image again", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Parts: []admin.ImagePart{part("layer", admin.PartUnknown)}}, "disconnected", true},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), Unconfirmed: "the tag has moved"}, "the tag has moved", true},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 2, Of: 2}), More: true}, "too many parts", false},
		{admin.Whereabouts{Zones: ship(admin.ZoneParts{Blobs: 1, Of: 2, Missing: 3 << 20, Received: 1 << 20, Why: "no member of the zone is up"})}, "1 of 2 blobs missing, 2.0 MiB; no member of the zone is up", true},
	} {
		err := checkZoneComplete(row.found, "ship")
		_, later := err.(incompleteError)
		if (row.want == "" && err != nil) || (row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want))) || later != row.later {
			t.Errorf("%+v: %v, later %t", row.found, err, later)
		}
	}
	var bar zoneProgressBar
	found := admin.Whereabouts{Parts: []admin.ImagePart{part("layer", admin.PartPlaced), part("config", admin.PartInLog)}}
	now := time.Now()
	bar.formatLine(found, admin.ZoneParts{Zone: "ship", Missing: 8 << 20}, now)
	got := bar.formatLine(found, admin.ZoneParts{Zone: "ship", Missing: 8 << 20, Received: 4 << 20}, now.Add(10*time.Second))
	if want := "ship [###############---------------]  50 %, 4.0 MiB missing, 10s left"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
