package download

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

func newBackgroundDownload(svc *Service) *download {
	return svc.newDownload(digest.FromString("a layer"), purpose{kind: forRepair})
}

// pinningNode returns a node that owns no blobs.
func pinningNode(t *testing.T) *Service {
	svc := newLoneService(t, peerstest.Members{{ID: "here", Zone: "a"}, {ID: "far", Zone: "b", Weight: 1}})
	return svc
}

func TestOwnersRepairHasNoTimeToSpare(t *testing.T) {
	t.Parallel()
	svc := newLoneService(t, peerstest.Members{{ID: "here", Zone: "a", Weight: 1}})
	if newBackgroundDownload(svc).delta.WaitsForDelta() {
		t.Error("a missing durable copy waits for the smallest delta")
	}
}

func TestUrgencyIsIndependentOfBytes(t *testing.T) {
	t.Parallel()
	addClient := func(isPatient bool) func(*Interest) {
		return func(i *Interest) {
			i.NoteClient(isPatient)
			i.SetAwaited(true)
		}
	}
	for name, row := range map[string]struct {
		join                                func(*Interest)
		isMetered, isUrgent, minimisesBytes bool
	}{
		"a pin":                      {join: (*Interest).Require, minimisesBytes: true},
		"a patient mesh":             {join: addClient(true), minimisesBytes: true},
		"a client":                   {join: addClient(false), isUrgent: true},
		"a client on a metered link": {join: addClient(false), isMetered: true, isUrgent: true, minimisesBytes: true},
		"a recall":                   {join: (*Interest).NoteRecall, isUrgent: true, minimisesBytes: true},
	} {
		svc := pinningNode(t)
		dl := svc.newDownload(digest.FromString("a layer"), purpose{kind: forImport})
		dl.isMetered = row.isMetered
		var interest Interest
		svc.AddImporter(dl.digest, &interest)
		row.join(&interest)
		if dl.IsUrgent() != row.isUrgent || dl.minimisesBytes() != row.minimisesBytes {
			t.Errorf("%s: urgent %v, minimises bytes %v", name, dl.IsUrgent(), dl.minimisesBytes())
		}
	}
}

// TestSlowerMidway: where a quick link becomes slower while a layer crosses, the download asks for
// a delta for the rest.
func TestSlowerMidway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := newLoneService(t, peerstest.TwoZones())
		svc.links.Speed("b").RecordCapacity(100<<20, time.Now())
		dl := svc.newDownload(digest.FromString("a layer"), purpose{kind: forClient})
		dl.size = 100 << 20
		slow := &steadyBody{left: 100 << 20, delay: 40 * time.Millisecond}
		line := svc.links.LimitResponseBody(t.Context(), slow, "far", dl.size, dl.CurrentCause, func() {})
		body := dl.decodeRemoteBody(t.Context(), line, deltas.Response{Result: deltas.ResultFastLink}, blobRequest{node: "far"})
		began, buf := time.Now(), make([]byte, 10_000)
		var err error
		for err == nil && time.Since(began) < time.Minute {
			_, err = body.Read(buf)
		}
		if took := time.Since(began); err != errSlowLink || took < 2*time.Second || took > 3*time.Second {
			t.Errorf("%v after %v", err, took)
		}
		if err := body.Close(); err != nil {
			t.Error(err)
		}
	})
}

// TestQuickAgain: a link that was thin a while ago is tried with a sample, and is no longer taken
// for thin once that came quickly.
func TestQuickAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := newLoneService(t, peerstest.TwoZones())
		pace := svc.links.Speed("b")
		pace.RecordCapacity(250_000, time.Now())
		ask := func() (*download, blobRequest, string) {
			dl, q := svc.newDownload(digest.FromString("a layer"), purpose{kind: forClient}), blobRequest{node: "far"}
			dl.size = 100 << 20
			dl.delta.basesLoaded, dl.delta.bases = true, []deltas.Base{{Digest: digest.FromString("its base")}}
			return dl, q, dl.prepareDeltaRequest(t.Context(), "b", &q)
		}
		if _, q, how := ask(); how != "" || !q.delta.OffersBases() {
			t.Errorf("right after: %q", how)
		}
		time.Sleep(link.ResampleInterval)
		svc.alwaysDeltas = true
		if _, q, how := ask(); how != "" || q.end != 0 {
			t.Errorf("where deltas are always taken: %q, up to %d", how, q.end)
		}
		svc.alwaysDeltas = false
		dl, q, how := ask()
		if how != deltas.ResultProbing || q.end != link.FirstSampleSize {
			t.Fatalf("later: %q, up to %d", how, q.end)
		}
		q.end = link.FirstSampleSize
		body := dl.decodeRemoteBody(t.Context(), &steadyBody{left: link.FirstSampleSize}, deltas.Response{Result: how}, q)
		if _, err := io.Copy(io.Discard, body); err != nil {
			t.Fatal(err)
		}
		if class, _ := svc.links.Classify("b", link.FastRate); class != link.Unknown {
			t.Errorf("after a quick sample the link is %v", class)
		}
	})
}

type noRelatives struct{}

func (noRelatives) Relatives(digest.Digest, string, int) ([]digest.Digest, error) { return nil, nil }

func (noRelatives) DeltaBases(digest.Digest, string, int) (deltas.Candidates, error) {
	return deltas.Candidates{}, nil
}
