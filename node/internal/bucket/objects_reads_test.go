package bucket

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestOnlyALinkProvesAWrongSize(t *testing.T) {
	for _, row := range []struct {
		digest     digest.Digest
		size       int64
		isUnlinked bool
		want       error
	}{
		{"", 0, false, nil},
		{"d", -1, false, nil},
		{"d", 5, true, nil},
		{"d", 0, false, errDamaged},
		{"d", 6, false, errDamaged},
		{"d", 6, true, errUnclaimedSize},
	} {
		blob := metadata.BucketBlob{IsUnlinked: row.isUnlinked}
		blob.Digest = row.digest
		blob.Size = row.size
		if got := compareSize(blob, 5); !errors.Is(got, row.want) {
			t.Errorf("an object of 5 bytes for %+v gives %v, want %v", blob, got, row.want)
		}
	}
}

func TestFailedReadMakesASuspectWhereItStopped(t *testing.T) {
	cutAt := func(offset int64) fault { return fault{Cause: anyCause, Check: checkRange, Offset: offset} }
	damagedAt5 := fault{Cause: anyCause, Check: checkContent, Offset: 5}
	for _, row := range []struct {
		name               string
		object             fakeObject
		known              fault
		isOutage, isClosed bool
		want               error
		wantBytes          string
		wantSuspect        fault
	}{
		{name: "a sound object", wantBytes: "23456789"},
		{name: "a refusal", object: fakeObject{openErr: errRefused}, want: errRefused, wantSuspect: cutAt(2)},
		{name: "a refusal in an outage", object: fakeObject{openErr: errRefused}, isOutage: true, want: errRefused},
		{name: "another size", object: fakeObject{declaredSize: 9}, want: errDamaged, wantSuspect: fault{anyCause, checkRange, 2, false, true}},
		{name: "a missing last byte", object: fakeObject{cutAt: 9}, want: errRefused, wantBytes: "2345678", wantSuspect: cutAt(9)},
		{name: "a closed body", object: fakeObject{cutAt: 5}, isClosed: true, want: errRefused, wantBytes: "234"},
		{name: "known damage", object: fakeObject{cutAt: 5}, known: damagedAt5, want: oci.ErrBlobUnknown},
		{name: "damage that has moved", object: fakeObject{cutAt: 6}, known: damagedAt5, want: errRefused, wantBytes: "2345", wantSuspect: cutAt(6)},
		{name: "one earlier failure", object: fakeObject{cutAt: 5}, known: cutAt(5), want: errRefused, wantBytes: "234", wantSuspect: cutAt(5)},
	} {
		runWithServers(t, row.name, func(t *testing.T, f *serverFixture) {
			d := f.addSaved(digits)
			row.object.content = digits
			f.server.objects[d] = &row.object
			f.recordFault(d, row.known)
			if row.isOutage {
				f.noticeMarker(errRefused)
			}

			var got []byte
			body, _, err := f.OpenObject(t.Context(), d, 2)
			if err == nil && row.isClosed {
				f.must(body.Close())
				got, err = io.ReadAll(body)
			} else if err == nil {
				got, err = io.ReadAll(iotest.OneByteReader(body))
				f.must(body.Close())
			}

			if string(got) != row.wantBytes || !errors.Is(err, row.want) || f.server.openBodies != 0 {
				t.Errorf("read %q, %v, with %d open bodies; want %q, %v", got, err, f.server.openBodies, row.wantBytes, row.want)
			}
			if got := withAnyCause(f.current().suspects.find(d).fault); got != row.wantSuspect {
				t.Errorf("the suspect is %+v, want %+v", got, row.wantSuspect)
			}
		})
	}
	runFixture(t, "no bucket", func(t *testing.T, f *fixture) {
		if _, _, err := f.OpenObject(t.Context(), f.layer, 0); !errors.Is(err, errNoBucket) || f.HasFault(t.Context()) {
			t.Errorf("got %v, want errNoBucket and no fault", err)
		}
	})
}

func TestEachDoubtKeepsACopyOnItsDisk(t *testing.T) {
	for name, row := range map[string]struct {
		change    func(*serverFixture, digest.Digest)
		want      bool
		wantProbe bool
	}{
		"no doubt":               {func(*serverFixture, digest.Digest) {}, true, true},
		"a probe that failed":    {func(f *serverFixture, d digest.Digest) { f.recordFault(d, fault{Cause: "refused"}) }, true, true},
		"a read that failed":     {func(f *serverFixture, d digest.Digest) { f.recordFault(d, fault{Cause: "cut", Check: checkRange}) }, false, false},
		"a lifecycle rule":       {func(f *serverFixture, _ digest.Digest) { f.editRecord(func(r *saveRecord) { r.Lifecycle.Rule = "x" }) }, false, true},
		"a new owner":            {func(f *serverFixture, _ digest.Digest) { f.server.owner = "another mesh" }, false, false},
		"metadata that is stuck": {func(f *serverFixture, _ digest.Digest) { f.must(f.catalog.Close()) }, false, false},
		"unknown images of sites": {func(f *serverFixture, _ digest.Digest) {
			f.cfg.ListSiteImages = func() (map[oci.ImageID]bool, error) { return nil, errRefused }
		}, false, false},
	} {
		runWithServers(t, name, func(t *testing.T, f *serverFixture) {
			unsaved, d := f.addBlob("unsaved"), f.addSaved(digits)
			row.change(f, d)

			got := f.ConfirmObjects(t.Context(), []digest.Digest{unsaved, d})
			if !slices.Equal(got, []bool{false, row.want}) || (len(f.server.requests) > 0) != row.wantProbe {
				t.Errorf("confirmed %v after %q, want the saved blob: %t, and a probe: %t", got, f.server.requests, row.want, row.wantProbe)
			}
		})
	}
	runSaved(t, "the mesh leaves the bucket meanwhile", func(t *testing.T, f *fixture) {
		f.holders = []string{f.cfg.ID}
		f.must(f.apply("{url: s3://one, zones: []}"))
		f.Service = New(f.cfg) // it has yet to read the marker
		f.duringNextRead(func() { f.must(f.apply("{}")) })

		if f.confirmLayer() {
			t.Error("the object is confirmed, want the copy to stay")
		}
	})
}

func TestProbeOfAnObject(t *testing.T) {
	runSaved(t, "that passes needs no member", func(t *testing.T, f *fixture) {
		if !f.ProbeObject(t.Context(), f.layer) {
			t.Error("a sound object is denied, want it found")
		}
	})
	runWithServers(t, "that fails is remembered", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.server.objects[d].probeErr = errRefused
		f.RefreshReadable(t.Context(), []digest.Digest{d})

		if got, want := f.current().suspects.find(d).fault, (fault{Cause: errRefused.Error()}); got != want || !f.HasFault(t.Context()) {
			t.Errorf("the suspect is %+v, want %+v and a fault of the bucket", got, want)
		}
	})
	runWithServers(t, "of an unknown size begins at 0", func(t *testing.T, f *serverFixture) {
		if err := f.readLastByte(t.Context(), f.current(), f.addLastCopy(digits)); err != nil || f.server.takeRequests() != "probe 0" {
			t.Errorf("got %v, want a probe with the size 0 that passes", err)
		}
	})
	runWithServers(t, "is left to a member in an outage", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.addMember("a", &memberReport{IsProbed: true})
		f.noticeMarker(errRefused)
		if !f.ProbeObject(t.Context(), d) || len(f.server.requests) > 0 {
			t.Errorf("the object is denied, or asked for with %q; want the member's word", f.server.requests)
		}
	})
	runWithServers(t, "at a new place ignores no rule", func(t *testing.T, f *serverFixture) {
		d := f.addSaved(digits)
		f.server.objects[d].expires = true
		f.editRecord(func(r *saveRecord) { r.HarmlessRules = []string{"old"} })
		f.cfg.NewReader = func(admin.Bucket) (Reader, error) { return ruleServer{f.server}, nil }

		for settingID, want := range map[string]error{"": errExpires, "stored": nil} {
			place := f.newTarget(admin.Bucket{})
			place.settingID = settingID
			before := f.traffic.probes.Load()
			if err := f.readLastByte(t.Context(), place, d); !errors.Is(err, want) || f.traffic.probes.Load() != before+1 {
				t.Errorf("with the setting %q: %v, want %v and one counted probe", settingID, err, want)
			}
		}
	})
}

// ruleServer is a fakeServer whose objects expire by the rule "old".
type ruleServer struct{ *fakeServer }

func (s ruleServer) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, rules []string) (int64, bool, error) {
	stored, expires, err := s.ProbeBlob(ctx, d, size)
	return stored, expires && !slices.Contains(rules, "old"), err
}
