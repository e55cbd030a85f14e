package download

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

func TestImportsOfOneBlobShareTheirWaiters(t *testing.T) {
	svc := newLoneService(t, peerstest.TwoZones())
	d := digest.FromString("a layer")
	dl := svc.newDownload(d, purpose{kind: forImport})
	expect := func(who string, isRequired, hasTime bool) {
		t.Helper()
		if got := svc.demands.summarize(d).isRequired(); got != isRequired || dl.HasTimeToSpare() != hasTime {
			t.Errorf("%s: required: %t, time to spare: %t", who, got, dl.HasTimeToSpare())
		}
	}
	var pin, pull Interest
	removePin := svc.AddImporter(d, &pin)
	removePull := svc.AddImporter(d, &pull)
	pin.Require()
	expect("a pin", true, true)
	pull.NoteClient(true)
	pull.SetAwaited(true)
	expect("and a mesh that waits for a delta", true, true)
	pull.NoteClient(false)
	expect("and a runtime", true, false)
	removePin()
	expect("without the pin", false, false)
	removePull()
	if len(svc.demands.byDigest) > 0 {
		t.Error("the blob's entry outlasts its imports")
	}
}
