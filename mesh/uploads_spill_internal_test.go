package mesh

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestUploadCanSpillOnlyFromItsEndAtANodeWithoutWeight(t *testing.T) {
	for _, row := range []struct {
		name, self string
		off        int64
		hasNoBody  bool
		sizeErr    error
		canSpill   bool
	}{
		{name: "at the end", off: 3, canSpill: true},
		{name: "without an offset", off: -1, canSpill: true},
		{name: "from the start", off: 0},
		{name: "before the end", off: 2},
		{name: "after the end", off: 4},
		{name: "without a body", off: 3, hasNoBody: true},
		{name: "of an unknown upload", off: 3, sizeErr: oci.ErrUploadUnknown},
		{name: "at an owner", self: "a0", off: 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRing(cmp.Or(row.self, "a0:weightless") + " a1")
			b := newLoneBlobs(t, r, &uploadDisk{content: "abc", sizeErr: row.sizeErr}, nil)
			var body io.Reader
			if !row.hasNoBody {
				body = strings.NewReader("d")
			}

			if got := b.newSpillGuard(t.Context(), diskUpload, row.off, body) != nil; got != row.canSpill {
				t.Errorf("a request %s can spill: %t, want %t", row.name, got, row.canSpill)
			}
		})
	}
}

func TestUploadSpillsOnlyWithoutSpareRoom(t *testing.T) {
	const next, acknowledged = 100, 900
	for _, row := range []struct {
		name, owners string
		disk         uploadDisk
		read         int64 // bytes of this request, which may not be on the disk yet
		want         string
	}{
		{name: "just enough room", owners: "a1", disk: uploadDisk{spare: next}},
		{name: "one byte less", owners: "a1", disk: uploadDisk{spare: next - 1}, want: "a1"},
		{name: "room for the buffered bytes too", owners: "a1", disk: uploadDisk{spare: next + 10}, read: 10},
		{name: "no room for the buffered bytes", owners: "a1", disk: uploadDisk{spare: next + 9}, read: 10, want: "a1"},
		{name: "room for a full buffer", owners: "a1", disk: uploadDisk{spare: next + spillCheckSize}, read: 2 * spillCheckSize},
		{name: "no room for a full buffer", owners: "a1", disk: uploadDisk{spare: next + spillCheckSize - 1}, read: 2 * spillCheckSize, want: "a1"},
		{name: "the room is unknown", owners: "a1", disk: uploadDisk{roomErr: oci.ErrUnavailable}},
		{name: "no live owner", owners: "a1:down"},
		{name: "an eighth of the disk", owners: "b1", disk: uploadDisk{total: 8 * (acknowledged + next)}},
		{name: "more than an eighth", owners: "b1", disk: uploadDisk{total: 8*(acknowledged+next) - 1}, want: "b1"},
		{name: "an eighth, with an owner in this zone", owners: "a1 b1", disk: uploadDisk{total: 8 * (acknowledged + next)}, want: "a1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newLoneBlobs(t, newRing("a0:weightless "+row.owners), &row.disk, nil)
			g := &spillGuard{b: b, upload: diskUpload, start: acknowledged, size: acknowledged + row.read}

			mustSpill := g.mustSpill(next)
			if got := strings.Join(g.owners, " "); got != row.want || mustSpill != (row.want != "") {
				t.Errorf("%s: the upload must spill: %t, to %q; want a spill to %q", row.name, mustSpill, got, row.want)
			}
		})
	}
}

func TestUploadMeasuresTheRoomOncePerCheckSize(t *testing.T) {
	// The first byte is read without a measurement.
	for size, want := range map[int]int{0: 0, 1: 1, spillCheckSize: 1, spillCheckSize + 1: 2} {
		synctest.Test(t, func(t *testing.T) {
			disk := &uploadDisk{spare: 2 * spillCheckSize}
			b := newLoneBlobs(t, newRing("a0:weightless a1"), disk, nil)
			g := b.newSpillGuard(t.Context(), diskUpload, 0, strings.NewReader(strings.Repeat("x", size)))

			if n, err := io.Copy(io.Discard, g); n != int64(size) || err != nil || disk.measurements != want {
				t.Errorf("reading %d bytes: got %d, %v and %d measurements; want all, nil and %d", size, n, err, disk.measurements, want)
			}
		})
	}
}

func TestSpilledUploadKeepsEveryByte(t *testing.T) {
	// A stream spills after its first byte, and asks the owner for room up to the next measurement.
	startStream := fmt.Sprintf("POST a1/ length=%d, ", len("ab")+1+spillCheckSize)

	for _, row := range []struct {
		name          string
		stored, chunk string
		hasLength     bool
		isLast        bool
		spare         int64
		fullNodes     string
		failsWrite    bool
		wantRequests  string
		wantMovedTo   string
	}{
		{name: "a chunk that fits", stored: "ab", chunk: "cd", hasLength: true, spare: 2},
		{name: "one byte that fits", stored: "ab", chunk: "c", hasLength: true, spare: 1},
		{name: "a stream that fits", stored: "ab", chunk: "cd", spare: 2 * spillCheckSize},
		{name: "an empty stream", stored: "ab"},
		{
			name: "the first chunk", chunk: "a", hasLength: true, wantMovedTo: "2.a1",
			wantRequests: `POST a1/ length=1, PATCH a1/2 off=0 length=1 "a"`,
		},
		{
			name: "a later chunk", stored: "a", chunk: "bc", hasLength: true, wantMovedTo: "2.a1",
			wantRequests: `POST a1/ length=3, PATCH a1/2 off=0 length=1 "a", PATCH a1/2 off=1 length=2 "bc"`,
		},
		{
			name: "a stream", stored: "ab", chunk: "cd", wantMovedTo: "2.a1",
			wantRequests: startStream + `PATCH a1/2 off=0 length=2 "ab", PATCH a1/2 off=2 "cd"`,
		},
		{
			name: "the last stream", stored: "ab", chunk: "cd", isLast: true, wantMovedTo: "2.a1",
			wantRequests: startStream + `PATCH a1/2 off=0 length=2 "ab", PUT a1/2 off=2 digest=` + digest.FromString("abcd").String() + ` "cd"`,
		},
		{
			name: "the first owner is full", chunk: "a", hasLength: true, fullNodes: "a1", wantMovedTo: "2.b1",
			wantRequests: `POST a1/ length=1, POST b1/ length=1, PATCH b1/2 off=0 length=1 "a"`,
		},
		{
			name: "all owners are full", stored: "ab", chunk: "c", hasLength: true, fullNodes: "a1 b1",
			wantRequests: "POST a1/ length=3, POST b1/ length=3",
		},
		{
			name: "the owner fails to store the acknowledged bytes", stored: "ab", chunk: "cd", failsWrite: true,
			wantRequests: startStream + `PATCH a1/2 off=0 length=2 "ab", DELETE a1/2`,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			disk := &uploadDisk{content: row.stored, spare: row.spare}
			owners := &uploadOwners{fullNodes: row.fullNodes, failsWrite: row.failsWrite}
			b := newLoneBlobs(t, newRing("a0:weightless a1 b1"), disk, owners.serve)
			isAborted := stageDiskUpload(b)
			ctx := t.Context()
			if row.hasLength {
				ctx = oci.WithChunkLength(ctx, int64(len(row.chunk)))
			}

			var err error
			off, content := int64(len(row.stored)), row.stored+row.chunk
			if row.isLast {
				_, err = b.Finish(ctx, clientUpload, off, strings.NewReader(row.chunk), digest.FromString(content))
			} else {
				_, err = b.Append(ctx, clientUpload, off, strings.NewReader(row.chunk))
			}

			if got := owners.listRequests(); err != nil || got != row.wantRequests {
				t.Errorf("%s: got %v and the requests [%s], want nil and [%s]", row.name, err, got, row.wantRequests)
			}
			if disk.movedTo != row.wantMovedTo || disk.openFiles != 0 {
				t.Errorf("%s: got a move to %q and %d open files, want %q and none", row.name, disk.movedTo, disk.openFiles, row.wantMovedTo)
			}
			if wantAborted := row.wantMovedTo != ""; *isAborted != wantAborted {
				t.Errorf("%s: the staged stream is aborted: %t, want %t", row.name, *isAborted, wantAborted)
			}
			if row.wantMovedTo == "" && disk.content != content {
				t.Errorf("%s: the disk has %q, want %q", row.name, disk.content, content)
			}
		})
	}
}

// The disk knows whether a blob of known size fits, so it decides on an eviction.
func TestLastUploadChunkOfKnownLengthDoesNotSpill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		last := len(testBlob) - 1
		disk := &uploadDisk{content: testBlob[:last]}
		b := newLoneBlobs(t, newRing("a0:weightless a1"), disk, new(otherMembers).serve)

		_, err := b.Finish(oci.WithChunkLength(t.Context(), 1), clientUpload, int64(last), strings.NewReader(testBlob[last:]), testDigest)
		if err != nil || disk.content != testBlob || disk.measurements != 0 {
			t.Errorf("finishing with one byte: got %v, %q and %d measurements of the room; want nil, %q and none", err, disk.content, disk.measurements, testBlob)
		}
	})
}

func TestBrokenUploadStreamDoesNotSpill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owners := &uploadOwners{}
		b := newLoneBlobs(t, newRing("a0:weightless a1"), &uploadDisk{}, owners.serve)

		_, err := b.Append(t.Context(), clientUpload, 0, iotest.ErrReader(io.ErrUnexpectedEOF))
		if got := owners.listRequests(); !errors.Is(err, io.ErrUnexpectedEOF) || got != "" {
			t.Errorf("appending a broken stream: got %v and the requests [%s], want the stream's error and none", err, got)
		}
	})
}
