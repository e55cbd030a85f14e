package download

import (
	"context"
	"io"
	"net/http"
	"strconv"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// maxVerifiedSizes limits the entries of verifiedSizes.
const maxVerifiedSizes = 1024

// verifiedSizes caches the true sizes of blobs whose size in the metadata is wrong. Without it, each
// request for such a blob would hash it again.
type verifiedSizes struct {
	checkSlot chan struct{} // semaphore: one check at a time; it also guards byDigest
	byDigest  map[digest.Digest]int64
}

func newVerifiedSizes() verifiedSizes {
	return verifiedSizes{checkSlot: make(chan struct{}, 1), byDigest: map[digest.Digest]int64{}}
}

// OpenSized calls open, which must lead to Open, for a blob that has want bytes according to the
// metadata. If the copy has another size, its digest decides, because a mirrored manifest may be
// wrong too. Damaged copies are quarantined, here and on other members, and open is called again.
func (svc *Service) OpenSized(
	ctx context.Context, d digest.Digest, want int64, open func(context.Context, digest.Digest) (io.ReadSeekCloser, int64, error),
) (io.ReadSeekCloser, int64, error) {
	const tries = 4
	for try := 1; ; try++ {
		f, size, err := open(ctx, d)
		switch {
		case err == nil && (size == want || svc.isCopyValidDespiteSize(ctx, d, size, want)):
			return f, size, nil
		case err == nil:
			_ = f.Close()
			err = oci.ErrUnavailable.Because("a stored copy of the blob is damaged: try again")
		case try > 1 || !svc.hasSuspectMember(d): // with a suspect member, a truncated copy may have caused the error
			return nil, 0, err
		}
		if try == tries || ctx.Err() != nil {
			return nil, 0, err
		}
		svc.requestSizeChecks(ctx, d, want)
	}
}

// hasSuspectMember reports whether a member has recently sent wrong bytes of d.
func (svc *Service) hasSuspectMember(d digest.Digest) bool {
	suspects := svc.suspects.forBlob(d)
	delete(suspects, peers.UpstreamID)
	return len(suspects) > 0
}

// isCopyValidDespiteSize reports whether the local copy of d, which has size bytes instead of want,
// matches its digest.
func (svc *Service) isCopyValidDespiteSize(ctx context.Context, d digest.Digest, size, want int64) bool {
	if svc.obtainNow(ctx, d) != nil { // wait for a copy that is still growing
		return false
	}
	verified, ok := svc.verifyLocalSize(ctx, d, want)
	return ok && verified == size
}

// verifyLocalSize returns the size of the local copy of d. If that differs from want, the disk first
// verifies the copy's digest. It returns false if the copy is missing or damaged.
func (svc *Service) verifyLocalSize(ctx context.Context, d digest.Digest, want int64) (int64, bool) {
	select {
	case svc.verifiedSizes.checkSlot <- struct{}{}:
		defer func() { <-svc.verifiedSizes.checkSlot }()
	case <-ctx.Done():
		return 0, false
	}
	size, held := svc.local.Touch(d)
	if known, ok := svc.verifiedSizes.byDigest[d]; !held || size == want || (ok && size == known && want != noSize) {
		return size, held
	}
	if svc.local.Check(ctx, d) != nil {
		return 0, false
	}
	size, held = svc.local.Touch(d)
	if held { // read the size again: a good copy may have replaced a damaged one
		if len(svc.verifiedSizes.byDigest) == maxVerifiedSizes {
			clear(svc.verifiedSizes.byDigest)
		}
		svc.verifiedSizes.byDigest[d] = size
	}
	return size, held
}

// requestSizeChecks asks all other live members to verify their copy of d if its size differs from want.
// Otherwise a member would keep serving a truncated copy, and no node would fetch the blob from the upstream.
func (svc *Service) requestSizeChecks(ctx context.Context, d digest.Digest, want int64) {
	peer.Broadcast(ctx, svc.self.Members.Ring().Nodes(), svc.peers.IsDown, 0, func(ctx context.Context, n ring.Node) error {
		if n.ID != svc.self.ID && !svc.peers.IsUnresponsive(n.ID) {
			svc.requestCheck(ctx, n.ID, d, want)
		}
		return nil
	})
}

// noSize is an expected size that no copy has, so that a check always verifies the digest.
const noSize = -1

// requestCheck asks node to verify its copy of d, unless that has want bytes.
func (svc *Service) requestCheck(ctx context.Context, node string, d digest.Digest, want int64) {
	path := "/blobs/" + d.String() + "/check?size=" + strconv.FormatInt(want, 10)
	timeout := svc.self.Timeouts.Link
	if want == noSize { // no client waits, and a large blob takes minutes
		timeout = svc.self.Timeouts.Repair
	}
	if _, err := svc.peers.Call(ctx, timeout, peer.Request{Node: node, Path: path}); err != nil {
		svc.self.Log.Debug("a member did not check its copy of a blob", "node", node, "digest", d, "error", err)
	}
}

// serveSizeCheck handles a peer's request to verify the local copy of a blob if its size differs from the
// expected size in the query.
func (svc *Service) serveSizeCheck(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	want, err := strconv.ParseInt(r.URL.Query().Get("size"), 10, 64)
	if err != nil {
		return oci.ErrSizeInvalid.Wrap(err)
	}
	svc.verifyLocalSize(r.Context(), d, want)
	w.WriteHeader(http.StatusNoContent)
	return nil
}
