package provenance

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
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
		"a new blob":               {isNew: true, isGranted: true},
		"a restricted one":         {mesh: fakeMesh{linking: []string{"hr/pay"}, refusal: oci.ErrDenied}, isNew: true, requests: "GET GET"},
		"a new one of a sibling":   {mesh: fakeMesh{naming: shared}, isNew: true, requests: "HEAD", isGranted: true},
		"a former fetcher vouches": {mesh: fakeMesh{refusal: oci.ErrUnavailable, peerRecord: own, hasPeerLostRank: true}, requests: "GET", isGranted: true},
		"an offline upstream":      {isOffline: true},
		"a HEAD is remembered":     {mesh: fakeMesh{naming: shared}, requests: "HEAD", isGranted: true},
		"the repository lacks it":  {mesh: fakeMesh{naming: shared, refusal: oci.ErrBlobUnknown}, requests: "HEAD HEAD"},
		"a refusal is no outage":   {mesh: fakeMesh{naming: shared, refusal: oci.ErrDenied}, requests: "HEAD GET HEAD GET"},
		"nor is a cancellation":    {mesh: fakeMesh{naming: shared, refusal: context.Canceled}, isCancelled: true, requests: "HEAD GET HEAD GET"},
		"a cancelled poll":         {mesh: fakeMesh{naming: own}, isCancelled: true},
		"unreadable metadata":      {mesh: fakeMesh{readErr: oci.ErrUnavailable}},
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

func TestASettledClaimNeedsNoOtherNode(t *testing.T) {
	d := digest.FromString("layer")
	own := []string{appRepo}
	for name, row := range map[string]struct {
		mesh    fakeMesh
		arrange func(*Guard)
		isNew   bool
	}{
		"linked":         {mesh: fakeMesh{linking: own}, arrange: func(*Guard) {}},
		"recorded":       {arrange: func(g *Guard) { g.Record(t.Context(), d, appRepo) }},
		"confirmed":      {mesh: fakeMesh{naming: own}, arrange: func(g *Guard) { g.Confirm(appRepo, d) }},
		"not yet stored": {mesh: fakeMesh{naming: own}, arrange: func(*Guard) {}, isNew: true},
	} {
		g := newGuard(t, &row.mesh)
		g.records.claimPrune() // a prune would read the fake meanwhile
		row.arrange(g)
		g.cfg.Peers = nil // like the prover, so that any request panics
		u := g.cfg.Upstreams().Lookup(appRepo)

		if err := g.Authorize(t.Context(), Claim{Upstream: u, Repo: appRepo, Digest: d, IsStored: !row.isNew}, nil); err != nil {
			t.Errorf("%s: the claim fails with %v; want it granted", name, err)
		}
		if !row.isNew && !g.IsAuthorized(t.Context(), u, appRepo, d) {
			t.Errorf("%s: the repository is not authorized; want it to be", name)
		}
	}
}

func TestOnlyAClientGivesUpOnASlowHead(t *testing.T) {
	for isForClient, want := range map[bool]proof{true: proofHead, false: proofNone} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeMesh{naming: []string{appRepo, siblingRepo}, headDelay: 2 * requestTimeout}
			g := newGuard(t, f)

			err := f.claimBlob(t.Context(), g, isForClient)

			need, _ := g.requiredProof(g.cfg.Upstreams().Lookup(appRepo), appRepo, digest.FromString("layer"))
			if err != nil || f.requests != "HEAD" || need != want {
				t.Errorf("for a client: %t, the requests %q leave the proof %d, %v; want one HEAD and %d", isForClient, f.requests, need, err, want)
			}
		})
	}
}

func TestAnInterruptedPollAuthorizesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuard(t, &fakeMesh{naming: []string{appRepo}})
		g.cfg.Linking = nil
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		for ctx, want := range map[context.Context]bool{ctx: false, t.Context(): true} {
			if got := g.IsAuthorized(ctx, g.cfg.Upstreams().Lookup(appRepo), appRepo, digest.FromString("layer")); got != want {
				t.Errorf("with the context's error %v, the repository is authorized: %t; want %t", ctx.Err(), got, want)
			}
		}
	})
}

func TestWithoutPublicRepositoriesEveryOtherOneIsRestricted(t *testing.T) {
	f := &fakeMesh{naming: []string{appRepo, "public"}}
	g := newGuard(t, f)
	g.cfg.IsPublic = nil

	if need, err := g.requiredProof(g.cfg.Upstreams().Lookup(appRepo), appRepo, digest.FromString("layer")); need != proofBytes {
		t.Errorf("the blob needs the proof %d, %v; want %d", need, err, proofBytes)
	}
}

func TestTheRecordOfADownloadReachesTheDiskEvenAfterAFailure(t *testing.T) {
	d := digest.FromString("layer")
	g := newGuard(t, &fakeMesh{naming: []string{appRepo}})
	g.records.claimPrune() // no prune runs beside the test
	g.records.dir = filepath.Join(t.TempDir(), "provenance")
	if err := os.WriteFile(g.records.dir, nil, 0o600); err != nil { // blocks the directory
		t.Fatal(err)
	}
	g.RecordIfAuthorized(t.Context(), appRepo, d, true)
	if err := os.Remove(g.records.dir); err != nil {
		t.Fatal(err)
	}

	g.RecordIfAuthorized(t.Context(), appRepo, d, false)
	g.cfg.Background.Close()
	if saved := (&store{dir: g.records.dir}).repos(d); !slices.Equal(saved, []string{appRepo}) {
		t.Errorf("after the next pull, the disk has the record %q; want %s", saved, appRepo)
	}

	other := digest.FromString("downloaded while the node stops")
	g.Confirm(appRepo, other)
	g.RecordIfAuthorized(t.Context(), appRepo, other, true)
	if saved := (&store{dir: g.records.dir}).repos(other); !slices.Equal(saved, []string{appRepo}) {
		t.Errorf("without background work, the disk has the record %q; want %s", saved, appRepo)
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
