package download

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strconv"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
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
		})
	}
}

func TestUnverifiedCopyOfAnotherSizeIsNeverServed(t *testing.T) {
	for _, row := range []struct {
		name        string
		disk        fakeDisk
		openErr     error
		isCancelled bool
		wantOpens   int
	}{
		{name: "a good copy has replaced the open one", disk: fakeDisk{blob: goodCopy}, wantOpens: 4},
		{name: "the copy cannot be stored", disk: fakeDisk{writeErr: oci.ErrDiskFull}, wantOpens: 4},
		{name: "the request has ended", disk: fakeDisk{blob: goodCopy}, isCancelled: true, wantOpens: 1},
		{name: "a suspect explains one failure", openErr: oci.ErrUnavailable, wantOpens: 2},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, fakeMember{Node: named("other")})
			*m.disk = row.disk
			m.markSuspect("other", blobDigest, "a test")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if row.isCancelled {
				cancel()
			}

			var opened []*fakeFile
			_, _, err := m.OpenSized(ctx, blobDigest, blobSize, func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error) {
				f := newFakeFile(shortCopy)
				opened = append(opened, f)
				return f, f.Size(), row.openErr
			})
			if !errors.Is(err, oci.ErrUnavailable) || len(opened) != row.wantOpens || (row.openErr == nil && !opened[0].isClosed) {
				t.Errorf("opening a short copy: %v, after %d tries; want %v after %d, and closed files", err, len(opened), oci.ErrUnavailable, row.wantOpens)
			}
		})
	}
}

func TestMemberAsksForACheck(t *testing.T) {
	m := newFakeMesh(t)
	for _, step := range []struct {
		name      string
		local     string
		digest    digest.Digest
		size      string
		wantErr   error
		wantCheck bool
	}{
		{name: "no copy", size: "20"},
		{name: "the expected size", local: goodCopy, size: "20"},
		{name: "another size", local: goodCopy, size: "5", wantCheck: true},
		{name: "a size that was verified", local: goodCopy, size: "5"},
		{name: "truncated since", local: shortCopy, size: "5", wantCheck: true},
		{name: "wrong bytes of a verified size", local: flippedCopy, size: "-1", wantCheck: true},
		{name: "an invalid size", local: goodCopy, size: "x", wantErr: oci.ErrSizeInvalid},
		{name: "an invalid digest", local: goodCopy, digest: "sha256:0", size: "5", wantErr: oci.ErrDigestInvalid},
	} {
		*m.disk = fakeDisk{blob: step.local}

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
