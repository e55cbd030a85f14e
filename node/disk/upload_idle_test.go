package disk

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// cutUpload returns an upload whose only request broke after n bytes.
func cutUpload(t *testing.T, s *Store, n int) oci.Upload {
	t.Helper()
	u := start(t, s, digest.SHA256)
	_, err := s.Append(t.Context(), u, 0, brokenBody(make([]byte, n)))
	wantErr(t, err, errBody)
	return u
}

func wantNoUpload(t *testing.T, s *Store, u oci.Upload) {
	t.Helper()
	_, err := s.Size(t.Context(), u)
	wantErr(t, err, oci.ErrUploadUnknown)
}

func TestIdleUploadsGiveWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCard(t, &card{size: 100 * mib}, Config{Capacity: 3*mib + mib/2}, 0).Store
		running := start(t, s, digest.SHA256)
		add(t, s, running, 0, make([]byte, mib), mib)
		older := cutUpload(t, s, mib)
		advance(time.Second)
		newer := cutUpload(t, s, mib)
		b, d := content(mib)
		wantErr(t, s.Put(t.Context(), d, 3*mib, zeros(3*mib)), oci.ErrDiskFull)
		if removed, idle := s.RemoveAbandonedUploads(), s.IdleUploadBytes(); removed != 0 || idle != 2*mib {
			t.Fatalf("%d bytes were removed and %d are idle, want both cut uploads kept", removed, idle)
		}
		must(t, s.Put(t.Context(), d, mib, bytes.NewReader(b)))
		wantNoUpload(t, s, older)
		wantSize(t, s, newer, mib)
		wantSize(t, s, running, mib)
		advance(idleUploadDelay)
		if freed := s.RemoveIdleUploads(); freed != 2*mib {
			t.Errorf("%d bytes were freed, want the cut and the paused upload", freed)
		}
	})
}

func TestAbandonedUploadGoesBeforeTheCache(t *testing.T) {
	c := newCard(t, &card{size: 100 * mib}, Config{Capacity: 3*mib + mib/2}, 2)
	u := cutUpload(t, c.Store, mib)
	c.uploads.mu.Lock()
	c.uploads.byID[u.ID].lastUsed = time.Now().Add(-abandonedUploadDelay)
	c.uploads.mu.Unlock()
	b, d := content(mib + 1)
	must(t, c.Put(t.Context(), d, -1, bytes.NewReader(b)))
	wantNoUpload(t, c.Store, u)
	c.wantCached(t, 2)
}

func TestHopelessChunkKeepsCache(t *testing.T) {
	c := newCard(t, &card{size: 100 * mib}, Config{Capacity: 3 * mib}, 2)
	u := start(t, c.Store, digest.SHA256)
	_, d := content(1)
	ctx := oci.WithChunkLength(t.Context(), 4*mib)
	_, err := c.Append(ctx, u, 0, zeros(4*mib))
	wantErr(t, err, oci.ErrDiskFull)
	_, err = c.Finish(ctx, u, -1, zeros(4*mib), d)
	wantErr(t, err, oci.ErrDiskFull)
	c.wantCached(t, 2)
}

func TestOldestEmptySessionGivesWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t, Config{MaxUploads: 3})
		begun := cutUpload(t, s, 1)
		older := start(t, s, digest.SHA256)
		advance(time.Second)
		newer := start(t, s, digest.SHA256)
		start(t, s, digest.SHA256)
		wantNoUpload(t, s, older)
		wantSize(t, s, newer, 0)
		wantSize(t, s, begun, 1)
	})
}

func TestEmptySessionGivesWayOnlyToAnOwnerWithoutMore(t *testing.T) {
	runFakeDisk(t, "and the oldest first", Config{MaxUploads: 41}, func(t *testing.T, d *fakeDisk) {
		oldest := d.addUpload("anonymous", 0, time.Hour)
		for range 19 {
			d.addUpload("anonymous", 0, 0)
		}
		for range 21 {
			d.addUpload("repo@many", 1, 0)
		}

		if err := d.registerUpload(&upload{id: randomID(), repo: "repo@many"}); err == nil || d.uploads.byID[oldest.id] == nil {
			t.Error("the owner with the most sessions displaces an anonymous one, want a refusal")
		}
		must(t, d.registerUpload(&upload{id: randomID(), repo: "repo@few"}))
		if d.uploads.byID[oldest.id] != nil {
			t.Error("the oldest empty session stays, want it to give way")
		}
	})
}
