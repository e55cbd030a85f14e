package api

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

const (
	// minPartialBlobSize is the size in bytes above which a blob is fetched in parts. A smaller one arrives
	// about as soon whole, and is then verified.
	minPartialBlobSize = 1 << 20
	// maxAnnouncedRanges limits the ranges of a partial read. A request with more waits for the whole blob.
	maxAnnouncedRanges = 1024
)

// announceRead returns the context of r with its repository, and with a partial read if r asks for only a part of the
// blob d. For a part of a small blob it adds neither: the node would take the request for the pull of a whole image of
// repo, and download the later layers ahead of a lazy puller.
func announceRead(r *http.Request, repo string, d digest.Digest, size int64) context.Context {
	ctx := oci.WithRequestRepository(r.Context(), repo)
	ranges, ok := parseRanges(r.Header.Get("Range"), size)
	switch {
	case !ok || ranges.Len() == size:
		return ctx
	case size <= minPartialBlobSize:
		return r.Context()
	}
	return oci.WithPartialRead(ctx, d, oci.PartialRead{Size: size, Ranges: ranges})
}

// parseRanges returns the bytes that a Range header selects (RFC 9110, 14.1.2). http.ServeContent parses the
// header again, and alone decides the response.
func parseRanges(header string, size int64) (ranges oci.RangeSet, ok bool) {
	list, ok := strings.CutPrefix(header, "bytes=")
	if !ok || strings.Count(list, ",") >= maxAnnouncedRanges {
		return nil, false
	}
	for spec := range strings.SplitSeq(list, ",") {
		from, to, _ := strings.Cut(spec, "-")
		from = strings.TrimSpace(from)
		to = strings.TrimSpace(to)
		first, firstErr := strconv.ParseInt(from, 10, 64)
		last, lastErr := strconv.ParseInt(to, 10, 64)
		switch {
		case from == "" && lastErr == nil && last >= 0:
			ranges.Add(oci.ByteRange{Start: max(0, size-last), End: size})
		case firstErr == nil && to == "":
			ranges.Add(oci.ByteRange{Start: first, End: size})
		case firstErr == nil && lastErr == nil && first <= last:
			ranges.Add(oci.ByteRange{Start: first, End: min(last, size-1) + 1})
		}
	}
	return ranges, true
}
