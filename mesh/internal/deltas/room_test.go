package deltas

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/internal/cores"
	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// meteredDisk is a DerivedStore that has room bytes for scratch files.
type meteredDisk struct {
	room  int64
	files map[storedKey][]byte
}

type memoryDerivedFile struct{ *bytes.Reader }

func (memoryDerivedFile) Touch() bool { return true }

func (d *meteredDisk) FitsScratch(_ context.Context, n int64) bool { return n <= d.room }

func (d *meteredDisk) SaveDerived(_ context.Context, key storedKey, r io.Reader, _ int64) (DerivedFile, error) {
	content, err := io.ReadAll(r)
	d.files[key] = content
	return memoryDerivedFile{bytes.NewReader(content)}, err
}

func (d *meteredDisk) OpenDerived(key storedKey) (DerivedFile, error) {
	if d.files[key] == nil {
		return nil, fs.ErrNotExist
	}
	return memoryDerivedFile{bytes.NewReader(d.files[key])}, nil
}

// unmappableScratch makes the encoder fail after it has written its base.
type unmappableScratch struct {
	Scratch
	err error
}

func (s unmappableScratch) Map() ([]byte, error) { return nil, s.err }

func TestDeltaThatRanOutOfRoomWaitsForMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The plan names no ranges, so only an attempt shows that the base takes more than its zeros.
		base, blob := newVersions()
		const zeros, needed = 10, 10 + MinAwaitedBlobSize
		recipe, err := recode.RecogniseExpanded(bytes.NewReader(blob), int64(len(blob)), recode.ExpandNone)
		if err != nil {
			t.Fatal(err)
		}
		plan := deltaPlan{recipe, joinedBase{zeros: zeros, parts: []basePart{{Base: Base{digest.FromBytes(base), "here"}}}}}
		disk := &meteredDisk{files: map[storedKey][]byte{}}
		s := newMemoryService(t, base, blob)
		s.derived = disk

		for _, step := range []struct {
			name             string
			selection        byte
			room             int64
			writeErr, mapErr error
			want             error
			wantAttempts     int64
			wantFindings     int
		}{
			{name: "less room than the plan needs", room: zeros - 1, want: oci.ErrDiskFull},
			{name: "another failure", room: zeros, mapErr: fs.ErrInvalid, want: fs.ErrInvalid, wantAttempts: 1},
			{name: "a full disk before the size is known", room: zeros, writeErr: oci.ErrDiskFull, want: oci.ErrDiskFull, wantAttempts: 1},
			{name: "a full disk", room: zeros, mapErr: oci.ErrDiskFull, want: oci.ErrDiskFull, wantAttempts: 1, wantFindings: 1},
			{name: "too little room again", room: needed - 1, want: oci.ErrDiskFull, wantFindings: 1},
			{name: "another delta", selection: 1, room: zeros, wantAttempts: 1, wantFindings: 1},
			{name: "enough room", room: needed, wantAttempts: 1, wantFindings: 1},
		} {
			disk.room = step.room
			s.scratch = func(ctx context.Context, r io.Reader, most int64) (Scratch, error) {
				file, err := memoryScratch(ctx, r, most)
				if step.mapErr != nil {
					file = unmappableScratch{file, step.mapErr}
				}
				return file, errors.Join(err, step.writeErr)
			}
			p := &producer{Service: s, m: newCachedDelta(deltaKey{blob: digest.FromBytes(blob), format: deltaFormat2}, int64(len(blob)), s.scratch)}
			p.m.selection.Store(&storedKey{step.selection})
			turn := s.cores.Enqueue(cores.Task{Step: cores.Encode})
			before := s.cache.computed.Load()

			err := p.encodeIfItFits(t.Context(), turn, &deltaSink{ctx: t.Context(), m: p.m}, plan)
			turn.End()

			attempts := s.cache.computed.Load() - before
			if !errors.Is(err, step.want) || attempts != step.wantAttempts || len(disk.files) != step.wantFindings {
				t.Errorf("%s: %v after %d attempts, with %d findings; want %v, %d and %d",
					step.name, err, attempts, len(disk.files), step.want, step.wantAttempts, step.wantFindings)
			}
		}
	})
}

func TestBaseTakesAtLeastItsZerosAndRanges(t *testing.T) {
	base := joinedBase{zeros: 1, parts: []basePart{
		{ranges: []delta.Range{{Start: 10, End: 30}, {Start: 100, End: 400}}},
		{ranges: []delta.Range{{End: 4000}}},
	}}
	if got := base.minSize(); got != 4321 {
		t.Errorf("the base takes %d bytes, want 4321", got)
	}
}
