package mesh

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// Delta results say how a layer was sent as a delta, or why it was sent whole. They appear in
// headers and metrics.
const (
	deltaMade           = "made"
	deltaReused         = "reused"          // the delta was cached from an earlier request
	deltaFastLink       = "fast"            // the link is fast enough without a delta
	deltaProbing        = "trial"           // the link's speed is still being measured
	deltaTooSmall       = "small"           // the layer is too small
	deltaNoBase         = "no_base"         // the two sides share no earlier version
	deltaUnknownEncoder = "unknown_encoder" // the layer's compression cannot be reproduced
	deltaUnreadableBase = "unreadable_base" // the earlier version needs a zstd dictionary, or too large a window
	deltaBusy           = "busy"
	deltaNotWorthIt     = "not_worth_it" // the delta is not much smaller, or the layer expands too much
	deltaBroken         = "broken"
	deltaDiskFull       = "disk_full"
	deltaUnsupported    = "unsupported" // one of the nodes is too old, or has deltas disabled
)

// deltaResultHeader carries the delta result in a response. oci.SizeHeader carries the size of the
// target blob. The headers A-IM, IM, If-None-Match and Delta-Base follow RFC 3229.
const deltaResultHeader = "Flotilla-Delta"

const (
	// deltaMinSizeHeader carries the smallest remaining size for which the requester accepts a
	// delta.
	deltaMinSizeHeader = "Flotilla-Least"
	// deltaOffsetHeader carries a deltaOffset: in a request, where to resume; in a response, where
	// the body starts.
	deltaOffsetHeader = "Flotilla-Delta-Mark"
)

// deltaOffset is a position in one particular encoding of a delta. The ID is needed because another
// node may encode the same pair of layers differently.
type deltaOffset struct {
	id     string
	offset int64
}

func (o deltaOffset) String() string { return fmt.Sprint(o.id, " ", o.offset) }

// parseDeltaOffset parses the output of deltaOffset.String. It returns the zero value for empty or invalid
// input.
func parseDeltaOffset(s string) (m deltaOffset) {
	id, at, _ := strings.Cut(s, " ")
	n, err := strconv.ParseInt(at, 10, 64)
	if err != nil || n < 0 || len(id) > 64 {
		return deltaOffset{}
	}
	return deltaOffset{id, n}
}

// setDeltaHeaders adds the headers that offer q.bases to a request. Without bases it adds none.
func (q blobRequest) setDeltaHeaders(h http.Header) {
	if len(q.bases) == 0 {
		return
	}
	offerDeltaFormats(h, q.format)
	h.Set(deltaMinSizeHeader, strconv.FormatInt(q.minDeltaSize, 10))
	q.setResumeHeaders(h)
	for _, d := range q.bases {
		h.Add("If-None-Match", strconv.Quote(d.String()))
	}
}

// parseDeltaRequest returns the bases that r offers for a delta, and the smallest size for which the
// requester wants one. A request for an unknown delta encoding, such as from a newer node, counts as having
// no bases.
func parseDeltaRequest(r *http.Request) (bases []digest.Digest, minSize int64, err error) {
	if r.Method != http.MethodGet || r.Header.Get("A-IM") != deltaFormat1.String() {
		return nil, 0, nil
	}
	// The bases come in one line each, or as a list in one line.
	for s := range strings.FieldsFuncSeq(strings.Join(r.Header.Values("If-None-Match"), ","), func(r rune) bool { return r == ',' }) {
		d, err := oci.ParseDigest(strings.Trim(s, "\" \t"))
		if err != nil {
			return nil, 0, err
		}
		bases = append(bases, d)
		if len(bases) > maxBases {
			return nil, 0, oci.ErrUnsupported.Because("more than %d bases of a delta", maxBases)
		}
	}
	minSize, err = strconv.ParseInt(r.Header.Get(deltaMinSizeHeader), 10, 64)
	if err != nil {
		return nil, 0, oci.ErrUnsupported.Because("deltas of %.40q bytes", r.Header.Get(deltaMinSizeHeader))
	}
	return bases, minSize, nil
}

// parseDeltaResponse parses the delta headers of a response. It fails if the response is a delta in
// an unknown format, or from a base that was not offered.
func parseDeltaResponse(h http.Header, isDelta bool, bases []digest.Digest) (deltaResponse, error) {
	result := h.Get(deltaResultHeader)
	if result == "" {
		result = deltaUnsupported
	}
	resp := deltaResponse{result: sanitizeDeltaResult(result)}
	if !isDelta {
		return resp, nil
	}
	resp.offset, resp.hasPreamble = parseDeltaOffset(h.Get(deltaOffsetHeader)), h.Get(deltaPreambleHeader) != ""
	format, isKnown := parseDeltaFormat(h.Get("IM"))
	resp.format, resp.base = format, baseList(h.Get("Delta-Base"))
	if !isKnown || !resp.base.isSubsetOf(bases) || len(resp.base.digests()) > format.maxJoinedBases() {
		return deltaResponse{}, fmt.Errorf("the answer is a delta %.40q from %.80q", h.Get("IM"), resp.base)
	}
	return resp, nil
}

// repositoryHintHeader carries oci.RequestRepository to a node that may download the blob for the
// requester.
const repositoryHintHeader = "Flotilla-Repository"

func setRepositoryHint(ctx context.Context, h http.Header) {
	if repo := oci.RequestRepository(ctx); repo != "" {
		h.Set(repositoryHintHeader, repo)
	}
}

// withRepositoryHint returns the context of r, with the repository of setRepositoryHint.
func withRepositoryHint(r *http.Request) context.Context {
	return oci.WithRequestRepository(r.Context(), r.Header.Get(repositoryHintHeader))
}
