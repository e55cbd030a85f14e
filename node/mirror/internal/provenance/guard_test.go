package provenance

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

func TestAConfirmationNeverOpensTheBlobOfAnotherRegistry(t *testing.T) {
	own := []string{appRepo}
	sibling := []string{siblingRepo}
	for name, row := range map[string]struct {
		mesh          fakeMesh
		before, after bool // whether the blob may be used before and after the upstream has confirmed it
	}{
		"linked here":                 {fakeMesh{linking: []string{appRepo, "hr/pay"}}, true, true},
		"named only here":             {fakeMesh{naming: own}, true, true},
		"named in a public one":       {fakeMesh{naming: []string{appRepo, "public"}}, true, true},
		"fetched for a public one":    {fakeMesh{linking: []string{"hr/pay"}, peerRecord: []string{"public"}}, true, true},
		"left over":                   {fakeMesh{}, false, true},
		"named in a sibling":          {fakeMesh{naming: []string{appRepo, siblingRepo}}, false, true},
		"fetched for a sibling":       {fakeMesh{naming: own, linking: sibling, peerRecord: sibling}, false, true},
		"perhaps pushed to a sibling": {fakeMesh{naming: own, linking: sibling}, false, false},
		"named only in a sibling":     {fakeMesh{naming: sibling}, false, false},
		"named in a restricted one":   {fakeMesh{naming: []string{appRepo, "hr/pay"}}, false, false},
		"fetched from another mirror": {fakeMesh{naming: own, peerRecord: []string{"other.example/pay"}}, false, false},
		"the metadata cannot be read": {fakeMesh{naming: own, readErr: oci.ErrUnavailable}, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := newGuard(t, &row.mesh)
			d := digest.FromString("layer")
			for _, want := range []bool{row.before, row.after} {
				if g.IsAuthorized(t.Context(), g.cfg.Upstreams().Lookup(appRepo), appRepo, d) != want {
					t.Errorf("%s: want %t, and then %t", name, row.before, row.after)
				}
				g.Confirm(appRepo, d)
			}
		})
	}
}

func TestAClaimFailsWithoutItsProof(t *testing.T) {
	own := []string{appRepo}
	shared := []string{appRepo, siblingRepo}
	for name, row := range map[string]struct {
		mesh                          fakeMesh
		isNew, isOffline, isCancelled bool
		requests                      string // of two claims
		isGranted                     bool
	}{
		"a new blob":              {isNew: true, isGranted: true},
		"a restricted one":        {mesh: fakeMesh{linking: []string{"hr/pay"}, refusal: oci.ErrDenied}, isNew: true, requests: "GET GET"},
		"an offline upstream":     {isOffline: true},
		"a HEAD is remembered":    {mesh: fakeMesh{naming: shared}, requests: "HEAD", isGranted: true},
		"the repository lacks it": {mesh: fakeMesh{naming: shared, refusal: oci.ErrBlobUnknown}, requests: "HEAD HEAD"},
		"a refusal is no outage":  {mesh: fakeMesh{naming: shared, refusal: oci.ErrDenied}, requests: "HEAD GET HEAD GET"},
		"nor is a cancellation":   {mesh: fakeMesh{naming: shared, refusal: context.Canceled}, isCancelled: true, requests: "HEAD GET HEAD GET"},
		"a cancelled poll":        {mesh: fakeMesh{naming: own}, isCancelled: true},
		"unreadable metadata":     {mesh: fakeMesh{readErr: oci.ErrUnavailable}},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := newGuard(t, &row.mesh)
			claim := Claim{Upstream: g.cfg.Upstreams().Lookup(appRepo), Repo: appRepo, Digest: digest.FromString("layer"), IsForClient: true, IsStored: !row.isNew}
			claim.Upstream.Offline = row.isOffline
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if row.isCancelled {
				cancel()
			}
			for range 2 {
				if err := g.Authorize(ctx, claim, &row.mesh); (err == nil) != row.isGranted {
					t.Errorf("%s: %v", name, err)
				}
			}
			if row.mesh.requests != row.requests {
				t.Errorf("%s: requests %q, want %q", name, row.mesh.requests, row.requests)
			}
		})
	}
}

func TestAWaiverEndsWhenARestrictedRepositoryLinksTheBlob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeMesh{naming: []string{appRepo, siblingRepo}, isUpstreamSilent: true}
		g := newGuard(t, f)
		before := f.claimBlob(t.Context(), g, true)
		f.linking = []string{"hr/pay"}
		if after := f.claimBlob(t.Context(), g, true); before != nil || after == nil {
			t.Errorf("got %v, and then %v", before, after)
		}
	})
}

func TestARecordNeedsTheConsentOfAllNodesOrADownload(t *testing.T) {
	own := []string{appRepo}
	for name, row := range map[string]struct {
		mesh                     fakeMesh
		isDownloaded, isRecorded bool
	}{
		"nobody objects":    {fakeMesh{naming: own}, false, true},
		"a peer objects":    {fakeMesh{naming: own, peerRecord: []string{"hr/pay"}}, false, false},
		"a peer is slow":    {fakeMesh{naming: own, peerDelay: 2 * pollTimeout}, false, false},
		"a peer is down":    {fakeMesh{naming: own, isPeerDown: true}, false, false},
		"a download":        {fakeMesh{naming: own, isPeerDown: true}, true, true},
		"a public blob":     {fakeMesh{linking: []string{"public"}, isPeerDown: true}, false, true},
		"a restricted blob": {fakeMesh{naming: own, linking: []string{"hr/pay"}}, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := newGuard(t, &row.mesh)
			d := digest.FromString("layer")
			g.RecordIfAuthorized(t.Context(), appRepo, d, row.isDownloaded)
			g.RecordIfAuthorized(t.Context(), "unmirrored", d, row.isDownloaded)
			if slices.Contains(g.ListRecorded(d), appRepo) != row.isRecorded || slices.Contains(g.ListRecorded(d), "unmirrored") {
				t.Errorf("%s: the record is %q", name, g.ListRecorded(d))
			}
		})
	}
}
