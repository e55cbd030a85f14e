package mesh

import (
	"bytes"
	"context"
	"encoding/hex"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
)

// maxHoldingsDigests limits the digests in one holdings request, and so the disk lookups that it
// causes.
const maxHoldingsDigests = 1000

// maxHoldingsRequestSize is the size of a full request of SHA-512 digests.
const maxHoldingsRequestSize = maxHoldingsDigests * 65

// membershipParam is the query parameter that turns a holdings request into a request for
// confirmations. Its value is the fingerprint of the requester's membership.
const membershipParam = "under"

// requestHoldings asks a member which of ds it holds durably. If membership, a ring fingerprint, is not
// empty, it asks the member to confirm its copies instead. The member keeps a confirmed copy while the
// requester deletes its own; see newLocalCopyConfirmer.
func (b *Blobs) requestHoldings(ctx context.Context, node string, ds []digest.Digest, membership string) ([]bool, error) {
	body, err := packDigests(ds)
	if err != nil {
		return nil, err
	}
	path, wait := "/blobs/holdings", b.timeouts.Answer
	if membership != "" {
		// Confirming is slower: the first mark of use in a directory after startup syncs that
		// directory.
		path = path + "?" + membershipParam + "=" + url.QueryEscape(membership)
		wait = b.timeouts.Stall
	}
	answer, err := b.callPeer(ctx, wait, peer.Request{Node: node, Path: path, Body: bytes.NewReader(body)})
	if err != nil {
		return nil, err
	}
	if len(answer) != (len(ds)+7)/8 {
		return nil, oci.ErrUnavailable.Because("%d bytes answer a question about %d blobs", len(answer), len(ds))
	}
	held := make([]bool, len(ds))
	for i := range held {
		held[i] = answer[i/8]>>(i%8)&1 == 1
	}
	return held, nil
}

// serveHoldings answers a holdings request with one bit per digest.
func (b *Blobs) serveHoldings(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxHoldingsRequestSize))
	if err != nil {
		return oci.ErrSizeInvalid.Wrap(err)
	}
	ds, err := unpackDigests(body)
	if err != nil {
		return err
	}
	holds := b.local.Has
	if membership := r.URL.Query().Get(membershipParam); membership != "" {
		if holds, err = b.newLocalCopyConfirmer(membership, ds); err != nil {
			return err
		}
	}
	answer := make([]byte, (len(ds)+7)/8)
	for i, d := range ds {
		if err := r.Context().Err(); err != nil {
			return oci.ErrUnavailable.Wrap(err)
		}
		if holds(d) {
			answer[i/8] |= 1 << (i % 8)
		}
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = w.Write(answer) // a write error means that the peer has gone
	return nil
}

// newLocalCopyConfirmer returns a function that confirms this node's copies of ds to a member that wants to
// delete its own copies. This node confirms a copy only if it is an owner of the blob or a keeper of the
// pinned blob, and only if its ring has the requester's membership fingerprint. Otherwise two non-owners
// could each rely on the other's copy. A confirmed copy is marked as used, which cancels any pending decision
// to delete it here.
func (b *Blobs) newLocalCopyConfirmer(membership string, ds []digest.Digest) (func(digest.Digest) bool, error) {
	r := b.members.Ring()
	if r.Fingerprint() != membership {
		return func(digest.Digest) bool { return false }, nil
	}
	kept, err := b.reconciler.keptOnlyForPins(r, ds)
	if err != nil {
		return nil, err
	}
	return func(d digest.Digest) bool {
		if !kept[d] && !containsNode(r.Owners(d), b.id) {
			return false
		}
		_, held := b.local.Touch(d)
		return held
	}, nil
}

// algorithmByCode maps the code byte in a holdings request to its digest algorithm. Each digest is
// encoded as this byte followed by the raw hash.
var algorithmByCode = [...]digest.Algorithm{1: digest.SHA256, 2: digest.SHA512}

// packDigests encodes ds as the body of a holdings request.
func packDigests(ds []digest.Digest) ([]byte, error) {
	out := make([]byte, 0, len(ds)*33)
	for _, d := range ds {
		name, sum, _ := strings.Cut(string(d), ":")
		code := slices.Index(algorithmByCode[:], digest.Algorithm(name))
		if code < 1 || len(sum) != 2*algorithmByCode[code].Size() {
			return nil, oci.ErrDigestInvalid
		}
		var err error
		if out, err = hex.AppendDecode(append(out, byte(code)), []byte(sum)); err != nil {
			return nil, oci.ErrDigestInvalid.Wrap(err)
		}
	}
	return out, nil
}

// unpackDigests decodes the body of a holdings request.
func unpackDigests(b []byte) ([]digest.Digest, error) {
	var ds []digest.Digest
	for len(b) > 0 {
		code := int(b[0])
		if code < 1 || code >= len(algorithmByCode) || len(b) <= algorithmByCode[code].Size() || len(ds) == maxHoldingsDigests {
			return nil, oci.ErrDigestInvalid
		}
		end := 1 + algorithmByCode[code].Size()
		ds = append(ds, digest.NewDigestFromBytes(algorithmByCode[code], b[1:end]))
		b = b[end:]
	}
	return ds, nil
}
