package download

import (
	"errors"
	"io"
	"io/fs"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestReadOutlastsAFailedDisk(t *testing.T) {
	for _, row := range []struct {
		name    string
		disk    fakeDisk
		remote  string
		wantErr error
	}{
		{name: "a local copy", disk: fakeDisk{blob: goodCopy}},
		{name: "a truncated file", disk: fakeDisk{blob: goodCopy, lostBytes: 1}, remote: goodCopy},
		{name: "a download", remote: goodCopy},
		{name: "a full disk", disk: fakeDisk{writeErr: oci.ErrDiskFull}, remote: goodCopy},
		{name: "a failed disk", disk: fakeDisk{readErr: syscall.EIO, writeErr: syscall.EIO}, remote: goodCopy},
		{name: "a failed disk proves no miss", disk: fakeDisk{readErr: syscall.EIO}, wantErr: syscall.EIO},
		{name: "an invalid digest", disk: fakeDisk{readErr: oci.ErrDigestInvalid}, remote: goodCopy, wantErr: oci.ErrDigestInvalid},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other"), blob: row.remote})
			*m.disk = row.disk

			got, err := m.readBlob(t.Context(), oci.Read{})
			if !errors.Is(err, row.wantErr) || (err == nil && got != goodCopy) {
				t.Errorf("reading the blob: %q, %v; want its bytes, or else the error %v", got, err, row.wantErr)
			}
		})
	}
}

func TestPassiveReadLeavesNoTrace(t *testing.T) {
	for name, disk := range map[string]fakeDisk{
		"no local copy":    {},
		"a failed disk":    {readErr: syscall.EIO},
		"a truncated file": {blob: goodCopy, lostBytes: 1},
	} {
		runSimulated(t, name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: ring.Node{ID: "head", Weight: 1}, blob: goodCopy})
			*m.disk = disk

			f, _, err := m.Open(t.Context(), blobDigest, oci.Read{IsPassive: true})
			if err != nil || m.IsRunning(blobDigest) {
				t.Fatalf("opening the blob: %v; want success, and no download that others could join", err)
			}
			defer f.Close()

			got, err := io.ReadAll(f)
			if string(got) != goodCopy || err != nil || m.disk.wasUsed || m.disk.blob != disk.blob {
				t.Errorf("read %q, %v, and left the disk as %+v; want the blob, and neither a use nor a copy", got, err, m.disk)
			}
			for _, r := range m.listRequests("head", "blob") {
				if r.Header.Get(passiveReadHeader) == "" || r.Header.Get(mayFillHeader) != "" || len(m.requests) > 1 {
					t.Errorf("the zone head gets %d kinds of request, and the header %v; want only passive reads", len(m.requests), r.Header)
				}
			}
		})
	}
}

// failingFile is a copy whose Read fails at its end, together with the last bytes.
type failingFile struct {
	*fakeFile
	readErr error
	seekErr error
	badTail int // the bytes at the end that cannot be read
}

func (f failingFile) Read(p []byte) (int, error) {
	n, _ := f.fakeFile.Read(p[:min(len(p), f.Len()-f.badTail)])
	if f.Len() > f.badTail {
		return n, nil
	}
	return n, f.readErr
}

func (f failingFile) Seek(off int64, whence int) (int64, error) {
	off, _ = f.fakeFile.Seek(off, whence)
	return off, f.seekErr
}

func TestLocalReadContinuesFromAnotherNode(t *testing.T) {
	newFile := func(content string, readErr, seekErr error) failingFile {
		return failingFile{fakeFile: newFakeFile(content), readErr: readErr, seekErr: seekErr}
	}
	for _, row := range []struct {
		name      string
		local     failingFile
		remote    failingFile // the zero value is not found
		isClosed  bool        // the reader is closed while it opens the remote copy
		want      string
		wantErr   error
		wantOpens int
	}{
		{name: "intact", local: newFile(goodCopy, io.EOF, nil), want: goodCopy},
		{name: "truncated", local: newFile(shortCopy, io.EOF, nil), remote: newFile(goodCopy, io.EOF, nil), want: goodCopy, wantOpens: 1},
		{name: "unreadable", local: newFile("", syscall.EIO, nil), remote: newFile(goodCopy, io.EOF, nil), want: goodCopy, wantOpens: 1},
		{name: "one byte is readable", local: newFile("t", syscall.EIO, nil), remote: newFile(goodCopy, io.EOF, nil), want: goodCopy, wantOpens: 1},
		{
			name: "a bad sector", local: failingFile{fakeFile: newFakeFile(goodCopy), readErr: syscall.EIO, badTail: 5},
			remote: newFile(goodCopy, io.EOF, nil), want: goodCopy, wantOpens: 1,
		},
		{name: "closed", local: newFile(shortCopy, fs.ErrClosed, nil), want: shortCopy, wantErr: fs.ErrClosed},
		{name: "at an unknown offset", local: newFile(shortCopy, syscall.EIO, syscall.EBADF), want: shortCopy, wantErr: syscall.EIO},
		{name: "no other copy", local: newFile(shortCopy, syscall.EIO, nil), want: shortCopy, wantErr: syscall.EIO, wantOpens: 1},
		{
			name: "a copy of another size", local: newFile(shortCopy, syscall.EIO, nil), remote: newFile(goodCopy+"!", io.EOF, nil),
			want: shortCopy, wantErr: syscall.EIO, wantOpens: 1,
		},
		{
			name: "a copy that cannot seek", local: newFile(shortCopy, syscall.EIO, nil), remote: newFile(goodCopy, io.EOF, syscall.EBADF),
			want: shortCopy, wantErr: syscall.EIO, wantOpens: 1,
		},
		{
			name: "closed meanwhile", local: newFile(shortCopy, syscall.EIO, nil), remote: newFile(goodCopy, io.EOF, nil), isClosed: true,
			want: shortCopy, wantErr: syscall.EIO, wantOpens: 1,
		},
	} {
		opens := 0
		r := &failoverReader{source: row.local, size: blobSize}
		r.reopen = func() (io.ReadSeekCloser, int64, error) {
			opens++
			if row.isClosed {
				_ = r.Close()
			}
			if row.remote.fakeFile == nil {
				return nil, 0, oci.ErrUnavailable
			}
			return row.remote, row.remote.Size(), nil
		}

		got, err := io.ReadAll(iotest.OneByteReader(r))
		_, _ = r.Read(make([]byte, 1))
		if string(got) != row.want || err != row.wantErr || opens != row.wantOpens {
			t.Errorf("%s: read %q, %v, with %d searches; want %q, %v, with %d", row.name, got, err, opens, row.want, row.wantErr, row.wantOpens)
		}

		_ = r.Close()
		if !row.local.isClosed || (row.remote.fakeFile != nil && !row.remote.isClosed) {
			t.Errorf("%s: a copy stays open after Close", row.name)
		}
	}
}
