package peers

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"io"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

// MaxHoldingsDigests limits the digests in one holdings request, and so the disk lookups that it
// causes.
const MaxHoldingsDigests = 1000

// maxHoldingsRequestSize is the size of a full request of SHA-512 digests.
const maxHoldingsRequestSize = MaxHoldingsDigests * 65

// membershipParam is the query parameter that turns a holdings request into a request for
// confirmations. Its value is the fingerprint of the requester's membership.
const membershipParam = "under"

// roomParam is the query parameter that asks for Holdings.Room, in roomSize bytes after the bits.
const (
	roomParam = "room"
	roomSize  = 8
)

// Special values of Holdings.Room.
const (
	NoRoom    = -1
	AmpleRoom = math.MaxInt64 // no blob's size needs to be compared
)

// Holdings is a member's answer about some blobs.
type Holdings struct {
	Held []bool
	Room int64 // size of the largest blob that the member would store, in bytes
}

// RequestHoldings asks a member which of ds it holds durably.
func (c *Client) RequestHoldings(ctx context.Context, node string, ds []digest.Digest) ([]bool, error) {
	answer, err := c.postHoldings(ctx, c.self.Timeouts.Answer, node, "", ds)
	return answer.Held, err
}

// RequestHoldingsAndRoom also asks for the member's room. If membership, a ring fingerprint, is not empty, it asks
// the member to confirm its copies. The member keeps a confirmed copy while the requester deletes its own.
func (c *Client) RequestHoldingsAndRoom(ctx context.Context, node string, ds []digest.Digest, membership string) (Holdings, error) {
	if membership == "" {
		return c.postHoldings(ctx, c.self.Timeouts.Answer, node, "?"+roomParam, ds)
	}
	// Confirming is slower: the first mark of use in a directory after startup syncs that directory.
	return c.postHoldings(ctx, c.self.Timeouts.Stall, node, "?"+membershipParam+"="+url.QueryEscape(membership)+"&"+roomParam, ds)
}

func (c *Client) postHoldings(ctx context.Context, timeout time.Duration, node, query string, ds []digest.Digest) (Holdings, error) {
	body, err := PackDigests(ds)
	if err != nil {
		return Holdings{}, err
	}
	answer, err := c.Call(ctx, timeout, peer.Request{Node: node, Path: "/blobs/holdings" + query, Body: bytes.NewReader(body)})
	if err != nil {
		return Holdings{}, err
	}

	bitsLen := (len(ds) + 7) / 8
	wantLen := bitsLen
	asksForRoom := strings.HasSuffix(query, roomParam)
	if asksForRoom {
		wantLen += roomSize
	}
	if len(answer) != wantLen {
		return Holdings{}, oci.ErrUnavailable.Because("%d bytes answer a question about %d blobs", len(answer), len(ds))
	}

	h := Holdings{Held: make([]bool, len(ds)), Room: AmpleRoom}
	if asksForRoom {
		h.Room = int64(binary.BigEndian.Uint64(answer[bitsLen:]))
	}
	for i := range h.Held {
		h.Held[i] = answer[i/8]>>(i%8)&1 == 1
	}
	return h, nil
}

// HoldingsLookup returns the function that answers a holdings request for each of ds. membership is as for
// RequestHoldingsAndRoom.
type HoldingsLookup func(membership string, ds []digest.Digest) (holds func(digest.Digest) bool, err error)

// ServeHoldings answers a holdings request with one bit per digest, and with the result of room if it asks for that.
func ServeHoldings(w http.ResponseWriter, r *http.Request, lookup HoldingsLookup, room func(membership string) int64) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxHoldingsRequestSize))
	if err != nil {
		return oci.ErrSizeInvalid.Wrap(err)
	}
	ds, err := unpackDigests(body)
	if err != nil {
		return err
	}
	query := r.URL.Query()
	holds, err := lookup(query.Get(membershipParam), ds)
	if err != nil {
		return err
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
	if query.Has(roomParam) {
		answer = binary.BigEndian.AppendUint64(answer, uint64(room(query.Get(membershipParam))))
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = w.Write(answer) // a write error means that the peer has gone
	return nil
}

// algorithmByCode maps the code byte in a holdings request to its digest algorithm. Each digest is
// encoded as this byte followed by the raw hash.
var algorithmByCode = [...]digest.Algorithm{1: digest.SHA256, 2: digest.SHA512}

// PackDigests encodes ds as the body of a holdings request.
func PackDigests(ds []digest.Digest) ([]byte, error) {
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
		if code < 1 || code >= len(algorithmByCode) || len(b) <= algorithmByCode[code].Size() || len(ds) == MaxHoldingsDigests {
			return nil, oci.ErrDigestInvalid
		}
		end := 1 + algorithmByCode[code].Size()
		ds = append(ds, digest.NewDigestFromBytes(algorithmByCode[code], b[1:end]))
		b = b[end:]
	}
	return ds, nil
}
