package bucket

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func sendWrongBytes(f *fixture) {
	f.object = "LAYER"
	f.SuspectObject(f.layer)
}

func TestEveryFaultStopsEvictionsButOnlyProofRemovesAMark(t *testing.T) {
	for name, row := range map[string]struct {
		change              func(*fixture)
		isProof, isReadable bool
	}{
		"the object is gone":       {change: deleteObject, isProof: true},
		"it has another size":      {change: func(f *fixture) { f.object += "s" }, isProof: true},
		"it has wrong bytes twice": {change: sendWrongBytes, isProof: true},
		"it is refused":            {change: func(f *fixture) { f.objectErr = errRefused }},
		"it will expire":           {change: func(f *fixture) { f.expires = true }, isReadable: true},
		"the marker is gone":       {change: deleteMarker},
		"it cannot be read":        {change: refuseMarker},
		"it is that of a backup":   {change: markAsBackup},
		"it names another mesh":    {change: changeOwner, isReadable: true},
		"the server has become empty": {change: func(f *fixture) {
			deleteObject(f)
			deleteMarker(f)
			f.ProbeObject(f.t.Context(), f.layer)
			f.runFor(time.Second) // with the marker from before
		}},
	} {
		runSaved(t, name, func(t *testing.T, f *fixture) {
			if !f.confirmLayer() || f.readStatus().Faults != nil {
				t.Error("a sound object has a fault")
			}
			row.change(f)
			if f.confirmLayer() || f.ProbeObject(t.Context(), f.layer) {
				t.Error("the object is confirmed")
			}
			f.runFor(time.Second)
			isReadable := f.IsReadable(t.Context(), f.layer)
			faults := f.readStatus().Faults
			if f.Has(f.layer) == row.isProof || isReadable != row.isReadable || faults == nil {
				t.Errorf("marked: %t, readable: %t, faults: %v", f.Has(f.layer), isReadable, faults)
			}
		})
	}
}

func TestSuspects(t *testing.T) {
	runSaved(t, "wrong bytes once", func(t *testing.T, f *fixture) {
		var recounted []digest.Digest
		f.cfg.RecountBlobs = func(ds []digest.Digest) { recounted = append(recounted, ds...) }
		f.SuspectObject(f.layer)
		f.runFor(time.Second)
		if !f.confirmLayer() || len(recounted) != 2 {
			t.Errorf("confirmed: %t; the census has heard of %v", f.confirmLayer(), recounted)
		}
		body, size, err := f.OpenObject(t.Context(), f.layer, 2)
		f.must(err)
		if rest, err := io.ReadAll(body); string(rest) != layerContent[2:] || size != int64(len(layerContent)) {
			t.Errorf("got %q of %d bytes, %v", rest, size, err)
		}
	})
	runSaved(t, "wrong bytes during a probe", func(t *testing.T, f *fixture) {
		f.duringNextRead(func() { sendWrongBytes(f) })
		f.must(f.examineObjects(t.Context(), f.current(), []digest.Digest{f.layer}, nil))
		if f.confirmLayer() {
			t.Error("the last byte has cleared the object")
		}
	})
	runSaved(t, "wrong bytes beside many other faults", func(t *testing.T, f *fixture) {
		for i := range 2 * maxSuspects {
			f.current().suspects.add(digest.FromString(fmt.Sprint(i)), suspect{fault: newFault(errRefused, checkRange, 0)})
		}
		sendWrongBytes(f)
		if f.confirmLayer() {
			t.Error("the object is confirmed")
		}
	})
	runSaved(t, "saved again during the examination", func(t *testing.T, f *fixture) {
		deleteObject(f)
		f.duringNextRead(f.saveLayer)
		f.must(f.examineObjects(t.Context(), f.current(), []digest.Digest{f.layer}, nil))
		if !f.Has(f.layer) {
			t.Error("the new mark is gone")
		}
	})
	runSaved(t, "a read finds another size", func(t *testing.T, f *fixture) {
		f.object += "s"
		if _, _, err := f.OpenObject(t.Context(), f.layer, 0); err == nil || f.IsReadable(t.Context(), f.layer) {
			t.Errorf("the object is no suspect: %v", err)
		}
	})
	runSaved(t, "the client has left", func(t *testing.T, f *fixture) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		f.objectErr = ctx.Err()
		if _, _, err := f.OpenObject(ctx, f.layer, 0); err == nil || !f.IsReadable(t.Context(), f.layer) {
			t.Errorf("the object is a suspect: %v", err)
		}
	})
}

func TestRecordedFaultBindsEveryMember(t *testing.T) {
	runSaved(t, "until a whole read succeeds", func(t *testing.T, f *fixture) {
		f.must(f.ContinueSave(t.Context(), admin.BucketSaveStep{Unreadable: map[digest.Digest]string{f.layer: "cut"}}))
		f.Service = New(f.cfg) // it knows only the metadata
		if f.confirmLayer() || f.ProbeObject(t.Context(), f.layer) || f.Metrics().IsUp {
			t.Error("the last byte has cleared the object")
		}
		if f.RelievedZones(f.layer) == nil {
			t.Error("the blob is called back to the disks")
		}

		f.runFor(2 * checkInterval)
		if !f.confirmLayer() || !f.Metrics().IsUp {
			t.Errorf("the sound object keeps its fault: %v", f.readStatus().Faults)
		}
	})
}

func TestNobodyWaitsForTheBucketInVain(t *testing.T) {
	runSaved(t, "in a known outage", func(t *testing.T, f *fixture) {
		refuseMarker(f)
		f.runFor(markerTTL + 2*checkInterval)
		f.onRead = func() { t.Error("the bucket was asked") }
		if f.confirmLayer() || f.ProbeObject(t.Context(), f.layer) || !f.HasFault(t.Context()) {
			t.Error("the outage is not known")
		}
		f.onRead = func() {}
		f.markerErr = nil
		f.runFor(2 * checkInterval)
		if !f.confirmLayer() || f.HasFault(t.Context()) {
			t.Error("the outage does not end")
		}
	})
	runFixture(t, "without a mark", func(t *testing.T, f *fixture) {
		for _, section := range []string{"{}", "{url: s3://one}"} {
			f.must(f.apply(section))
			if f.MayHave(t.Context(), f.layer) || f.RelievedZones(f.layer) != nil || f.confirmLayer() {
				t.Errorf("with %s, the blob counts as saved", section)
			}
		}
	})
}
