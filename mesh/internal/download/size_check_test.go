package download

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestDigestDecidesAboutACopyOfAnotherSize(t *testing.T) {
	for _, row := range []struct {
		name         string
		local        string
		remote       string
		metadataSize int64
		suspect      string
		wantErr      error
		wantChecks   int      // of the local copy, in two reads
		wantAsked    []string // to check their copies
	}{
		{name: "the sizes agree", local: goodCopy, metadataSize: blobSize},
		{name: "the metadata is wrong", local: goodCopy, metadataSize: 5, wantChecks: 1},
		{name: "the local copy is damaged", local: shortCopy, remote: goodCopy, metadataSize: blobSize, wantChecks: 1, wantAsked: []string{"other"}},
		{name: "both are damaged", local: shortCopy, remote: shortCopy, metadataSize: blobSize, wantErr: oci.ErrUnavailable, wantChecks: 1, wantAsked: []string{"other"}},
		{name: "the remote copy is damaged", remote: shortCopy, metadataSize: blobSize, wantErr: oci.ErrUnavailable, wantAsked: []string{"other"}},
		{name: "there is no copy", metadataSize: blobSize, wantErr: oci.ErrUnavailable},
		{name: "only the upstream is suspected", metadataSize: blobSize, suspect: peers.UpstreamID, wantErr: oci.ErrUnavailable},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t,
				fakeMember{Node: named("other"), blob: row.remote},
				fakeMember{Node: ring.Node{ID: "down", Down: true}},
				fakeMember{Node: named("unresponsive"), err: peerstest.ErrRefused},
			)
			m.peers.MarkUnresponsive("unresponsive")
			m.disk.blob = row.local
			if row.suspect != "" {
				m.markSuspect(row.suspect, blobDigest, "a test")
			}
			open := func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
				return m.Open(ctx, d, oci.Read{})
			}

			for range 2 {
				_, size, err := m.OpenSized(t.Context(), blobDigest, row.metadataSize, open)
				if !errors.Is(err, row.wantErr) || (err == nil && size != blobSize) {
					t.Errorf("opening the blob: %d bytes, %v; want %d bytes, or else the error %v", size, err, blobSize, row.wantErr)
				}
			}
			if asked := m.listAsked("check"); m.disk.checks != row.wantChecks || !slices.Equal(asked, row.wantAsked) {
				t.Errorf("%d local checks, and checks at %v; want %d and %v", m.disk.checks, asked, row.wantChecks, row.wantAsked)
			}
			for _, r := range m.listRequests("other", "check") {
				if deadline, _ := r.Context().Deadline(); r.URL.RawQuery != "size=20" || time.Until(deadline) > m.self.Timeouts.Link {
					t.Errorf("a client waits until %v for the check %q; want the size of the metadata, and the timeout of a link", deadline, r.URL.RawQuery)
				}
			}
		})
	}
}

func TestOpenCopyIsServedOnlyWithTheRightOrAVerifiedSize(t *testing.T) {
	for _, row := range []struct {
		name        string
		opened      string
		openErr     error
		disk        fakeDisk
		isCancelled bool
		wantServed  bool
		wantOpens   int
		wantChecks  int
	}{
		{name: "the right size needs no stored copy", opened: "as long as the claim", wantServed: true, wantOpens: 1},
		{name: "a good copy has replaced the open one", opened: shortCopy, disk: fakeDisk{blob: goodCopy}, wantOpens: 4},
		{name: "the copy cannot be stored", opened: shortCopy, disk: fakeDisk{writeErr: oci.ErrDiskFull}, wantOpens: 4},
		{name: "an empty file", disk: fakeDisk{hasEmptyFile: true}, wantOpens: 4, wantChecks: 1},
		{name: "the request ends before the check", disk: fakeDisk{hasEmptyFile: true}, isCancelled: true, wantOpens: 1},
		{name: "a suspect explains one failure", opened: goodCopy, openErr: oci.ErrUnavailable, wantOpens: 2},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other")})
			*m.disk = row.disk
			m.markSuspect("other", blobDigest, "a test")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if row.isCancelled {
				m.verifiedSizes.checkSlot <- struct{}{}
				cancel()
			}

			var opened []*fakeFile
			_, _, err := m.OpenSized(ctx, blobDigest, blobSize, func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error) {
				f := newFakeFile(row.opened)
				opened = append(opened, f)
				return f, f.Size(), row.openErr
			})
			if errors.Is(err, oci.ErrUnavailable) == row.wantServed || len(opened) != row.wantOpens || m.disk.checks != row.wantChecks {
				t.Errorf("%v after %d tries and %d checks; want served: %t, after %d and %d", err, len(opened), m.disk.checks, row.wantServed, row.wantOpens, row.wantChecks)
			}
			if row.openErr == nil && opened[0].isClosed == row.wantServed {
				t.Errorf("the first file is closed: %t; want that only if it is not served", opened[0].isClosed)
			}
		})
	}
}

func TestGrowingCopyOfAnotherSizeIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, fakeMember{Node: named("other"), blob: goodCopy})
		openGrowing := func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error) {
			return newFakeFile(goodCopy), blobSize, nil
		}

		if _, _, err := m.OpenSized(t.Context(), blobDigest, 5, openGrowing); err != nil {
			t.Errorf("opening a good copy whose size in the metadata is wrong: %v; want success", err)
		}
	})
}

func TestMemberAsksForACheck(t *testing.T) {
	interrupt := func(*fakeDisk) error { return context.Canceled }
	replaceBy := func(content string) func(*fakeDisk) error {
		return func(s *fakeDisk) error {
			s.blob = content
			return nil
		}
	}

	m := newFakeMesh(t)
	for _, step := range []struct {
		name      string
		disk      fakeDisk
		digest    digest.Digest
		size      string
		wantErr   error
		wantCheck bool
	}{
		{name: "no copy", size: "20"},
		{name: "the expected size", disk: fakeDisk{blob: goodCopy}, size: "20"},
		{name: "a copy that is removed meanwhile", disk: fakeDisk{blob: goodCopy, onCheck: replaceBy("")}, size: "5", wantCheck: true},
		{name: "an empty file", disk: fakeDisk{hasEmptyFile: true}, size: "5", wantCheck: true},
		{name: "an interrupted check", disk: fakeDisk{blob: shortCopy, onCheck: interrupt}, size: "5", wantCheck: true},
		{name: "a copy that is replaced meanwhile", disk: fakeDisk{blob: shortCopy, onCheck: replaceBy(goodCopy)}, size: "5", wantCheck: true},
		{name: "the size that was verified", disk: fakeDisk{blob: goodCopy}, size: "5"},
		{name: "truncated since", disk: fakeDisk{blob: shortCopy}, size: "5", wantCheck: true},
		{name: "wrong bytes of the verified size", disk: fakeDisk{blob: flippedCopy}, size: "-1", wantCheck: true},
		{name: "an invalid size", size: "x", wantErr: oci.ErrSizeInvalid},
		{name: "an invalid digest", digest: "sha256:0", size: "5", wantErr: oci.ErrDigestInvalid},
	} {
		*m.disk = step.disk

		_, err := m.callRoute("POST /blobs/{digest}/check", cmp.Or(step.digest, blobDigest), "?size="+step.size, nil)
		if !errors.Is(err, step.wantErr) || (m.disk.checks > 0) != step.wantCheck {
			t.Errorf("%s: %v, with %d checks; want %v, and a check: %t", step.name, err, m.disk.checks, step.wantErr, step.wantCheck)
		}
	}
}

func TestVerifiedSizesAreBounded(t *testing.T) {
	m := newFakeMesh(t)
	m.disk.blob = goodCopy
	for i := range maxVerifiedSizes {
		m.verifiedSizes.byDigest[digest.Digest(strconv.Itoa(i))] = 1
	}

	m.verifyLocalSize(t.Context(), blobDigest, 5)
	if n := len(m.verifiedSizes.byDigest); n > maxVerifiedSizes {
		t.Errorf("%d sizes are cached; want at most %d", n, maxVerifiedSizes)
	}
}
