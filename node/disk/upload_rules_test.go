package disk

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestWhichUploadsAreIdle(t *testing.T) {
	for _, row := range []struct {
		name                    string
		size                    int
		pause                   time.Duration
		change                  func(*upload)
		wantIdle, wantAbandoned int64
	}{
		{name: "a short pause", size: 1, pause: idleUploadDelay - 1},
		{name: "a long pause", size: 1, pause: idleUploadDelay, wantIdle: 1},
		{name: "a broken request", size: 2, change: func(up *upload) { up.acknowledged = 1 }, wantIdle: 2},
		{name: "nearly abandoned", size: 1, pause: abandonedUploadDelay - 1, wantIdle: 1},
		{name: "abandoned", size: 1, pause: abandonedUploadDelay, wantIdle: 1, wantAbandoned: 1},
		{name: "empty", pause: abandonedUploadDelay},
		{name: "in a long request", size: 1, pause: abandonedUploadDelay, change: func(up *upload) { up.busy = make(chan struct{}) }},
		{name: "finished", size: 1, pause: abandonedUploadDelay, change: func(up *upload) { up.finishedAs = "digest" }},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			up := d.addUpload("upload", row.size, row.pause)
			if row.change != nil {
				row.change(up)
			}

			idle, abandoned := d.IdleUploadBytes(), d.RemoveAbandonedUploads()
			rest := d.RemoveIdleUploads()

			if idle != row.wantIdle || abandoned != row.wantAbandoned || rest != idle-abandoned {
				t.Errorf("%d bytes are idle, %d go as abandoned and %d as idle; want %d, %d and the rest", idle, abandoned, rest, row.wantIdle, row.wantAbandoned)
			}
			if isGone := d.uploads.byID[up.id] == nil; isGone != (row.wantIdle > 0) || (isGone && (up.busy != nil || d.stats.snapshot().UploadsExpired != 1)) {
				t.Errorf("the session is gone: %t, want only an idle one gone, released and counted", isGone)
			}
		})
	}
}

func TestOnlyTheOldestEmptyAnonymousSessionGivesWay(t *testing.T) {
	runFakeDisk(t, "among older ones", Config{}, func(t *testing.T, d *fakeDisk) {
		d.addUpload("with-bytes", 1, time.Hour)
		d.addUpload("busy", 0, time.Hour).busy = make(chan struct{})
		d.addUpload("moved", 0, time.Hour).movedTo = "elsewhere"
		d.addUpload(oci.BindUpload("app", "owner"), 0, time.Hour)
		var want []*upload
		for i := range 5 {
			want = append(want, d.addUpload("empty", 0, time.Duration(9-i)*time.Minute))
		}

		d.uploads.openByOwner["greedy"] = d.uploads.openByOwner[""] + 1
		if got := d.uploads.acquireOldestEmpty("greedy"); got != nil {
			t.Errorf("an owner with more sessions displaces %+v, want none", got)
		}
		d.uploads.openByOwner["greedy"]--
		for i, want := range append(want, nil) {
			if got := d.uploads.acquireOldestEmpty("greedy"); got != want {
				t.Errorf("session %d to give way is %+v, want %+v", i, got, want)
			}
		}
	})
}

func TestRestartTrustsOnlyBytesAndHashesThatAreKnown(t *testing.T) {
	for _, row := range []struct {
		name                       string
		change                     func(*uploadState)
		fileSize                   int64 // -1 for no file
		boot                       string
		wantSize, wantAcknowledged int64
		wantHash, wantErr          bool
	}{
		{name: "as it was", fileSize: 10, boot: "boot", wantSize: 10, wantAcknowledged: 7, wantHash: true},
		{name: "a longer file", fileSize: 11, boot: "boot", wantSize: 10, wantAcknowledged: 7, wantHash: true},
		{name: "a shorter file", fileSize: 9, boot: "boot", wantSize: 9, wantAcknowledged: 7},
		{name: "lost bytes that were acknowledged", fileSize: 5, boot: "boot", wantSize: 5, wantAcknowledged: 5},
		{name: "another boot", fileSize: 10, boot: "later", wantSize: 10, wantAcknowledged: 7},
		{name: "unknown boots", change: func(r *uploadState) { r.Boot = "" }, fileSize: 10, wantSize: 10, wantAcknowledged: 7},
		{name: "a damaged hash", change: func(r *uploadState) { r.Hash = r.Hash[1:] }, fileSize: 10, boot: "boot", wantSize: 10, wantAcknowledged: 7},
		{name: "a negative rest", change: func(r *uploadState) { r.Unacked = -1 }, fileSize: 10, wantSize: 10, wantAcknowledged: 10},
		{name: "no file", fileSize: -1, wantErr: true},
		{name: "no file yet", change: func(r *uploadState) { r.Size, r.Unacked = 0, 0 }, fileSize: -1, wantHash: true},
		{name: "a file of a first request", change: func(r *uploadState) { r.Size, r.Unacked = 0, 0 }, fileSize: 1},
		{name: "a negative size", change: func(r *uploadState) { r.Size = -1 }, fileSize: 10, wantErr: true},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			saved := d.addUpload("app", 10, 0)
			saved.acknowledged = 7
			saved.hash = digest.SHA256.Hash()
			d.bootID = "boot"
			must(t, d.saveUploadState(saved))
			if row.change != nil {
				state, _, err := readUploadState(d.uploadStatePath(saved))
				must(t, err)
				row.change(&state)
				text, err := json.Marshal(state)
				must(t, errors.Join(err, os.WriteFile(d.uploadStatePath(saved), text, 0o600)))
			}
			must(t, os.Truncate(d.uploadPath(saved), max(row.fileSize, 0)))
			if row.fileSize < 0 {
				must(t, os.Remove(d.uploadPath(saved)))
			}
			d.bootID = row.boot

			up, err := d.loadUpload(saved.id)

			if (err != nil) != row.wantErr {
				t.Fatalf("loading gives %v, want an error: %t", err, row.wantErr)
			}
			if err != nil {
				return
			}
			if up.size.Load() != row.wantSize || up.acknowledged != row.wantAcknowledged || (up.hash != nil) != row.wantHash {
				t.Errorf("loaded %+v, want %d bytes, %d acknowledged, and a hash: %t", up, row.wantSize, row.wantAcknowledged, row.wantHash)
			}
			if file, _ := os.ReadFile(d.uploadPath(up)); int64(len(file)) != row.wantSize || up.lastUsed.After(time.Now()) {
				t.Errorf("the file has %d bytes, last used at %v; want %d, and no time in the future", len(file), up.lastUsed, row.wantSize)
			}
		})
	}
}

func TestLastChunkIsRepeatedOnlyIfItHasTheSameLength(t *testing.T) {
	for _, row := range []struct {
		name       string
		last, sent chunkRange
		want       chunkRange
	}{
		{"with an offset", chunkRange{4, 9}, chunkRange{0, 9}, chunkRange{0, 9}},
		{"the same length", chunkRange{4, 9}, chunkRange{-1, 9}, chunkRange{4, 9}},
		{"one byte", chunkRange{4, 1}, chunkRange{-1, 1}, chunkRange{4, 1}},
		{"the rest", chunkRange{4, 9}, chunkRange{-1, 3}, chunkRange{10, 3}},
		{"no body", chunkRange{4, 0}, chunkRange{-1, 0}, chunkRange{10, 0}},
		{"unknown lengths", chunkRange{4, -1}, chunkRange{-1, -1}, chunkRange{10, -1}},
		{"after a later chunk", chunkRange{3, 9}, chunkRange{-1, 9}, chunkRange{10, 9}},
	} {
		up := &upload{acknowledged: 4, lastChunk: row.last}
		up.size.Store(10)
		if got := up.locateLastChunk(row.sent.off, row.sent.length); got != row.want {
			t.Errorf("%s: the body goes to %+v, want %+v", row.name, got, row.want)
		}
	}
}

// addBrokenUpload adds an upload with the bytes "abcdef", of which the first two are acknowledged.
func (d *fakeDisk) addBrokenUpload() (*upload, oci.Upload) {
	up := d.addUpload("app", 6, 0)
	up.acknowledged = 2
	must(d.t, os.WriteFile(d.uploadPath(up), []byte("abcdef"), 0o600))
	return up, oci.Upload{Repo: up.repo, ID: up.id}
}

func TestRepeatedChunkMustEqualTheStoredBytes(t *testing.T) {
	for _, row := range []struct {
		name             string
		off              int64
		body             io.Reader
		wantErr          bool
		wantFile         string
		wantAcknowledged int64
	}{
		{"a longer chunk", 2, iotest.OneByteReader(strings.NewReader("cdefg")), false, "abcdefg", 7},
		{"a shorter one", 3, strings.NewReader("de"), false, "abcdef", 5},
		{"the rest", 6, strings.NewReader("g"), false, "abcdefg", 7},
		{"no offset", -1, strings.NewReader("a"), false, "abcdefa", 7},
		{"another last byte", 2, strings.NewReader("cdexg"), true, "abcdef", 2},
		{"one that breaks again", 2, failing([]byte("cd"), errDied), true, "abcdef", 2},
		{"acknowledged bytes", 1, strings.NewReader("bcdefg"), true, "abcdef", 2},
		{"a gap", 7, strings.NewReader("h"), true, "abcdef", 2},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			up, u := d.addBrokenUpload()
			_, err := d.Append(t.Context(), u, row.off, row.body)

			file, _ := os.ReadFile(d.uploadPath(up))
			if (err != nil) != row.wantErr || string(file) != row.wantFile || up.acknowledged != row.wantAcknowledged {
				t.Errorf("got %v and %q, with %d acknowledged; want an error: %t, %q and %d", err, file, up.acknowledged, row.wantErr, row.wantFile, row.wantAcknowledged)
			}
		})
	}
}

func TestUploadIsDiscardedOnlyIfItHasOutgrownTheDisk(t *testing.T) {
	const free = mib
	for _, row := range []struct {
		name              string
		size              int
		free, off, length int64
		want              error
		wantLeft          string
	}{
		{"a chunk that fits", 1, free, 1, free, nil, "app"},
		{"a byte more", 1, free, 1, free + 1, oci.ErrDiskFull, ""},
		{"a repeated byte more", 1, free, 0, free + 1, nil, "app"},
		{"two bytes more", 1, free, 0, free + 2, oci.ErrDiskFull, ""},
		{"no offset", 1, free, -1, free + 1, oci.ErrDiskFull, ""},
		{"an empty upload", 0, free, 0, free + 1, oci.ErrDiskFull, "app"},
		{"a disk that is full for all", 1, smallBufferSize - 1, 1, -1, oci.ErrDiskFull, "app"},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			up := d.addUpload("app", row.size, 0)
			up.acknowledged = 0
			d.setFree(row.free)

			_, err := d.Append(oci.WithChunkLength(t.Context(), row.length), oci.Upload{Repo: "app", ID: up.id}, row.off, bytes.NewReader(nil))

			wantErr(t, err, row.want)
			d.wantLeft("app", row.wantLeft)
		})
	}
}

func TestSpillMovesAllAcknowledgedBytesOrNothing(t *testing.T) {
	for _, row := range []struct {
		name               string
		keep               int64
		sendErr            error
		isFinished         bool
		want               error
		wantSent, wantRest string
	}{
		{name: "the acknowledged bytes", keep: 2, wantSent: "ab", wantRest: "cdef"},
		{name: "all bytes", keep: 6, wantSent: "abcdef"},
		{name: "too few", keep: 1, want: oci.ErrUploadInvalid},
		{name: "too many", keep: 7, want: oci.ErrUploadInvalid},
		{name: "a finished upload", keep: 2, isFinished: true, want: oci.ErrUploadInvalid},
		{name: "a failed copy", keep: 2, sendErr: errDied, want: errDied, wantSent: "ab"},
	} {
		runFakeDisk(t, row.name, Config{Capacity: mib}, func(t *testing.T, d *fakeDisk) {
			up, u := d.addBrokenUpload()
			d.recountTempFiles()
			if row.isFinished {
				up.finishedAs = "digest"
			}

			var sent, rest []byte
			body, to, err := d.SpillUpload(t.Context(), u, row.keep, func(r io.Reader) (string, error) {
				sent, _ = io.ReadAll(r)
				return "elsewhere", row.sendErr
			})
			if err == nil {
				rest, _ = io.ReadAll(body)
				must(t, body.Close())
			}

			if !errors.Is(err, row.want) || string(sent) != row.wantSent || string(rest) != row.wantRest || up.busy != nil {
				t.Errorf("sent %q and kept %q, %v; want %q and %q, %v, and a released session", sent, rest, err, row.wantSent, row.wantRest, row.want)
			}
			state, _, _ := readUploadState(d.uploadStatePath(up))
			file, _ := os.ReadFile(d.uploadPath(up))
			hasMoved := to == "elsewhere" && up.movedTo == to && state.Moved == to && file == nil && up.size.Load() == 0 && d.budget.usage.temp == 0
			hasStayed := to == "" && up.movedTo == "" && state.Moved == "" && string(file) == "abcdef"
			if hasMoved != (row.want == nil) || hasStayed == hasMoved {
				t.Errorf("the upload is %+v with the state %+v and %q, want it wholly moved: %t", up, state, file, row.want == nil)
			}
		})
	}
}

func TestOnlyAnUntouchedSessionMoves(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*fakeDisk, *upload)
		want   error
		wantTo string
	}{
		"a new one":           {func(*fakeDisk, *upload) {}, nil, "elsewhere"},
		"a moved one":         {func(_ *fakeDisk, up *upload) { up.movedTo = "earlier" }, nil, "earlier"},
		"an empty write":      {func(d *fakeDisk, up *upload) { must(d.t, os.WriteFile(d.uploadPath(up), nil, 0o600)) }, oci.ErrUploadInvalid, ""},
		"a finished one":      {func(_ *fakeDisk, up *upload) { up.finishedAs = "digest" }, oci.ErrUploadInvalid, ""},
		"another algorithm":   {func(_ *fakeDisk, up *upload) { up.algorithm = digest.SHA512 }, oci.ErrUploadInvalid, ""},
		"a busy one":          {func(_ *fakeDisk, up *upload) { up.busy = make(chan struct{}) }, oci.ErrUploadInvalid, ""},
		"an unknown one":      {func(d *fakeDisk, up *upload) { d.deleteUpload(up) }, oci.ErrUploadUnknown, ""},
		"an unwritable state": {func(d *fakeDisk, up *upload) { must(d.t, os.Mkdir(d.uploadStatePath(up), 0o700)) }, oci.ErrUnavailable, ""},
	} {
		runFakeDisk(t, name, Config{}, func(t *testing.T, d *fakeDisk) {
			up := d.addUpload("app", 0, 0)
			must(t, os.Remove(d.uploadPath(up)))
			row.change(d, up)

			to, err := d.MoveUpload(oci.Upload{Repo: "app", ID: up.id}, "elsewhere")
			if !errors.Is(err, row.want) || to != row.wantTo || up.movedTo != row.wantTo {
				t.Errorf("moved to %q and recorded %q, %v; want %q, %v", to, up.movedTo, err, row.wantTo, row.want)
			}
		})
	}
}

func TestLongestIdleUploadsGoFirst(t *testing.T) {
	runFakeDisk(t, "and no more than needed", Config{}, func(t *testing.T, d *fakeDisk) {
		const all = "a b c d e f g h i j k l"
		for i, name := range strings.Fields(all) {
			d.addUpload(name, 1, time.Duration(1+i%2*20+i)*time.Minute)
		}
		d.removeIdleUploads(0, 6)
		d.wantLeft(all, "a c e g i k")
	})
}

func TestEachStateOfAnUploadSurvivesARestart(t *testing.T) {
	runFakeDisk(t, "also after a longer one", Config{}, func(t *testing.T, d *fakeDisk) {
		up, u := d.addBrokenUpload()
		want := func(when string, size int64) {
			t.Helper()
			usedAt := time.Now().Add(-time.Hour)
			must(t, os.Chtimes(d.uploadStatePath(up), time.Time{}, usedAt))
			got, err := d.loadUpload(up.id)
			must(t, err)
			isSame := got.repo == "app" && got.algorithm == digest.SHA256 && got.finishedAs == up.finishedAs && got.movedTo == up.movedTo
			if !isSame || got.size.Load() != size || !got.lastUsed.Equal(usedAt) {
				t.Errorf("%s, a restart finds %+v, want %+v with %d bytes and the time of its state", when, got, up, size)
			}
		}

		_, err := d.Append(t.Context(), u, 0, strings.NewReader("abcdefg"))
		wantErr(t, err, oci.ErrUploadOutOfOrder)
		_, err = d.Append(t.Context(), u, 6, failing([]byte("g"), errDied))
		wantErr(t, err, errDied)
		want("after a broken chunk", 7)

		up.acknowledged = 0
		_, err = d.Finish(t.Context(), u, 0, strings.NewReader("abcdefgh"), digest.FromString("abcdefgh"))
		must(t, err)
		want("after its end", 8)
		_, err = d.Append(t.Context(), u, -1, strings.NewReader("i"))
		wantErr(t, err, oci.ErrUploadUnknown)

		up = d.addUpload("app", 0, 0)
		must(t, d.recordMove(up, "elsewhere"))
		want("after a move", 0)

		up.repo = strings.Repeat("a", stateFileSize)
		wantErr(t, d.saveUploadState(up), oci.ErrNameInvalid)
	})
	runFakeDisk(t, "or its request fails", Config{}, func(t *testing.T, d *fakeDisk) {
		up, u := d.addBrokenUpload()
		must(t, os.Mkdir(d.uploadStatePath(up), 0o700))
		_, err := d.Append(t.Context(), u, -1, strings.NewReader("g"))
		wantErr(t, err, oci.ErrUnavailable)
		_, err = d.Append(t.Context(), u, -1, failing(nil, errDied))
		wantErr(t, err, errDied)
	})
}

func TestRepetitionMayBeLongerThanABuffer(t *testing.T) {
	runFakeDisk(t, "of a whole upload", Config{}, func(t *testing.T, d *fakeDisk) {
		const size = 2 * smallBufferSize
		up := d.addUpload("app", size, 0)
		up.acknowledged = 0
		b := bytes.Repeat([]byte{1}, size+1)
		got, err := d.Finish(t.Context(), oci.Upload{Repo: "app", ID: up.id}, 0, bytes.NewReader(b), digest.FromBytes(b))
		if got != size+1 || err != nil {
			t.Errorf("the upload ends with %d bytes, %v; want %d", got, err, size+1)
		}
	})
}

func TestRepeatedFinishFailsWithTheDisk(t *testing.T) {
	runFakeDisk(t, "and not as an unknown upload", Config{}, func(t *testing.T, d *fakeDisk) {
		b, blob := content(10)
		u := start(t, d.Store, digest.SHA256)
		_, _, err := d.SpillUpload(t.Context(), u, 0, func(io.Reader) (string, error) { return "", errDied })
		wantErr(t, err, errDied)
		_, err = d.Finish(t.Context(), u, 0, bytes.NewReader(b), blob)
		must(t, err)
		wantNoOpenFiles(t, d.Store)
		_ = d.markFailed(syscall.EIO)

		_, err = d.Finish(t.Context(), u, 0, bytes.NewReader(b), blob)
		wantErr(t, err, syscall.EIO)
	})
}
