package deltas

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Delta results say how a layer was sent as a delta, or why it was sent whole. They appear in
// headers and metrics.
const (
	ResultMade           = "made"
	ResultReused         = "reused"          // the delta was cached from an earlier request
	ResultFastLink       = "fast"            // the link is fast enough without a delta
	ResultProbing        = "trial"           // the link's speed is still being measured
	ResultTooSmall       = "small"           // the layer is too small
	ResultNoBase         = "no_base"         // the two sides share no earlier version
	ResultUnknownEncoder = "unknown_encoder" // the layer's compression cannot be reproduced
	ResultUnreadableBase = "unreadable_base" // the earlier version needs a zstd dictionary, or too large a window
	ResultBusy           = "busy"
	ResultNotWorthIt     = "not_worth_it" // the delta is not much smaller, or the layer expands too much
	ResultBroken         = "broken"
	ResultDiskFull       = "disk_full"
	ResultUnsupported    = "unsupported" // the nodes share no format, or one has deltas disabled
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

// Request is the part of a request for a blob that asks for a delta. The zero value asks for none.
type Request struct {
	digest digest.Digest // of the blob; set only at the sender
	off    int64         // bytes of the blob that the requester has; set only at the sender

	bases         []digest.Digest // layers that the requester can apply a delta to
	format        deltaFormat     // the delta format that the requester prefers; at the sender, the negotiated one
	acceptsTokens bool            // the requester knows deltaFormatTokens; set only at the sender
	minDeltaSize  int64           // send a delta only if at least this many bytes of the blob remain
	resumeAt      deltaOffset     // how much of an interrupted delta the requester has
	resumePrefix  deltaPrefix     // the same for a sender that has another encoding of the delta
	waitsForDelta bool            // the requester would rather wait for a busy sender than get the blob
	isUrgent      bool            // see Download.IsUrgent
	isForwarded   bool            // another node of this zone asks, so no further node is asked
}

// OffersBases reports whether the requester accepts a delta.
func (q Request) OffersBases() bool { return len(q.bases) > 0 }

// ParseRequest decodes the delta headers of r, which requests the blob d from offset off.
func ParseRequest(r *http.Request, d digest.Digest, off int64) (Request, error) {
	bases, minSize, err := parseOfferedBases(r)
	if err != nil {
		return Request{}, err
	}
	q := Request{digest: d, off: off, bases: bases, format: negotiateDeltaFormat(r.Header), minDeltaSize: minSize}
	q.acceptsTokens = listsTokens(r.Header)
	q.parseResumeHeaders(r.Header)
	return q, nil
}

// SetHeaders adds the headers that offer q.bases to a request. Without bases it adds none.
func (q Request) SetHeaders(h http.Header) {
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

// parseOfferedBases returns the bases that r offers for a delta, and the smallest size for which the
// requester wants one. A request that accepts none of this node's formats counts as having no bases,
// so it gets the whole blob.
func parseOfferedBases(r *http.Request) (bases []digest.Digest, minSize int64, err error) {
	isOffer := r.Method == http.MethodGet && r.Header.Get("A-IM") == deltaOffer
	if !isOffer || negotiateDeltaFormat(r.Header) == noDeltaFormat {
		return nil, 0, nil
	}
	// The bases come in one line each, or as a list in one line.
	for s := range strings.FieldsFuncSeq(strings.Join(r.Header.Values("If-None-Match"), ","), func(r rune) bool { return r == ',' }) {
		d, err := oci.ParseDigest(strings.Trim(s, "\" \t"))
		if err != nil {
			return nil, 0, err
		}
		bases = append(bases, d)
		if len(bases) > MaxBases {
			return nil, 0, oci.ErrUnsupported.Because("more than %d bases of a delta", MaxBases)
		}
	}
	minSize, err = strconv.ParseInt(r.Header.Get(deltaMinSizeHeader), 10, 64)
	if err != nil {
		return nil, 0, oci.ErrUnsupported.Because("deltas of %.40q bytes", r.Header.Get(deltaMinSizeHeader))
	}
	return bases, minSize, nil
}

// Response holds the delta headers of a blob response.
type Response struct {
	base   baseList // base of the delta in the body; "" if the body is the blob itself
	format deltaFormat
	offset deltaOffset // position in the delta at which the body starts
	Result string      // how the delta was made, or why there is none
	// hasPreamble means that the body says where it starts, see deltaPreambleHeader.
	hasPreamble bool
	// offersTokens means that the sender knows deltaFormatTokens.
	offersTokens bool
}

// IsDelta reports whether the body is a delta, and not the blob itself.
func (r Response) IsDelta() bool { return r.base != "" }

// ParseResponse parses the delta headers of a response. It fails if the response is a delta in
// an unknown format, or from a base that was not offered. The Response then has only the result to count.
func (q Request) ParseResponse(h http.Header, isDelta bool) (Response, error) {
	result := h.Get(deltaResultHeader)
	if result == "" {
		result = ResultUnsupported
	}
	resp := Response{Result: sanitizeDeltaResult(result)}
	if !isDelta {
		if slices.Equal(q.bases, []digest.Digest{oci.EmptyDeltaBase}) { // whatever else kept the sender from compressing the blob
			resp.Result = ResultNoBase
		}
		return resp, nil
	}
	resp.offset, resp.hasPreamble = parseDeltaOffset(h.Get(deltaOffsetHeader)), h.Get(deltaPreambleHeader) != ""
	resp.offersTokens = listsTokens(h)
	format, isKnown := parseDeltaFormat(h.Get("IM"))
	resp.format, resp.base = format, baseList(h.Get("Delta-Base"))
	if !isKnown || !resp.base.isSubsetOf(q.bases) || len(resp.base.digests()) > MaxBases {
		if resp.Result != ResultNoBase { // which the mirror sets if it has withheld all layers
			resp.Result = ResultBroken
		}
		return Response{Result: resp.Result}, fmt.Errorf("the answer is a delta %.40q from %.80q", h.Get("IM"), resp.base)
	}
	return resp, nil
}

// sanitizeDeltaResult returns result if it is one of the delta results that a sender may report, and
// ResultBroken otherwise. This keeps arbitrary text from peers out of metric labels.
func sanitizeDeltaResult(result string) string {
	words := []string{
		ResultMade, ResultReused, ResultTooSmall, ResultNoBase, ResultUnknownEncoder, ResultUnreadableBase, ResultBusy,
		ResultDiskFull, ResultNotWorthIt, ResultUnsupported,
	}
	if slices.Contains(words, result) {
		return result
	}
	return ResultBroken
}
