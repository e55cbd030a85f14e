package api

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// minPartialBlobSize is the size in bytes above which a blob is fetched in parts. A smaller one arrives
	// about as soon whole, and is then verified.
	minPartialBlobSize = 1 << 20
	// maxAnnouncedRanges limits the ranges of a partial read. A request with more waits for the whole blob.
	maxAnnouncedRanges = 1024
)

// describeRead returns what the request r wants of a blob of repo that has the given size.
func describeRead(r *http.Request, repo string, size int64) oci.Read {
	read := oci.Read{Repository: repo}
	ranges, ok := parseRanges(r.Header.Get("Range"), size)
	read.IsRanged = ok && ranges.Len() != size
	if read.IsRanged && size > minPartialBlobSize {
		read.Partial = &oci.PartialRead{Size: size, Ranges: ranges}
	}
	return read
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
