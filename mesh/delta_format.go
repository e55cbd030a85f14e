package mesh

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"
)

// deltaFormat is the version of a delta's records and of their content. A receiver offers all
// formats that it knows, and the sender uses the newest one that both know. The bytes and the meaning
// of a released format never change.
type deltaFormat int

const (
	deltaFormat1 deltaFormat = iota // the zero value, which every node knows
	deltaFormat2
)

// newerFormatsHeader lists the formats that the receiver accepts besides deltaFormat1. They cannot be
// in A-IM, because a node that knows only deltaFormat1 compares that header's whole value.
const newerFormatsHeader = "Flotilla-A-IM"

// String returns the format's name in the headers of RFC 3229.
func (f deltaFormat) String() string { return "flotilla-delta-" + strconv.Itoa(int(f)+1) }

// offerDeltaFormats adds the headers that offer every known format to a request.
func offerDeltaFormats(h http.Header) {
	h.Set("A-IM", deltaFormat1.String())
	h.Set(newerFormatsHeader, deltaFormat2.String())
}

// negotiateDeltaFormat returns the newest delta format that both this node and the requester support. h is
// the header of a delta request, whose A-IM field always offers deltaFormat1.
func negotiateDeltaFormat(h http.Header) deltaFormat {
	for _, value := range h.Values(newerFormatsHeader) {
		for name := range strings.SplitSeq(value, ",") {
			if strings.TrimSpace(name) == deltaFormat2.String() {
				return deltaFormat2
			}
		}
	}
	return deltaFormat1
}

// parseDeltaFormat returns the format with the given name, and whether it is known.
func parseDeltaFormat(name string) (deltaFormat, bool) {
	if name == deltaFormat2.String() {
		return deltaFormat2, true
	}
	return deltaFormat1, name == deltaFormat1.String()
}

// maxJoinedBases returns how many layers may form the base of one delta.
func (f deltaFormat) maxJoinedBases() int {
	if f == deltaFormat1 {
		return 1
	}
	return maxBases
}

// baseList names the layers from which the base of a delta is made. In deltaFormat2 these are the
// candidates, and the record recBases says which parts of them the sender chose. A baseList is the
// value of the Delta-Base header: quoted digests, separated by commas. As a string, it can be
// compared and stored.
type baseList string

func newBaseList(bases []deltaBase) baseList {
	quoted := make([]string, len(bases))
	for i, from := range bases {
		quoted[i] = strconv.Quote(from.digest.String())
	}
	return baseList(strings.Join(quoted, ","))
}

// digests returns the layers of l in order. It does not validate them.
func (l baseList) digests() (ds []digest.Digest) {
	for quoted := range strings.SplitSeq(string(l), ",") {
		ds = append(ds, digest.Digest(strings.Trim(quoted, `" `)))
	}
	return ds
}

// isSubsetOf reports whether each layer of l is one of offered, and none occurs twice.
func (l baseList) isSubsetOf(offered []digest.Digest) bool {
	unused := map[digest.Digest]bool{}
	for _, d := range offered {
		unused[d] = true
	}
	for _, d := range l.digests() {
		if !unused[d] {
			return false
		}
		delete(unused, d)
	}
	return true
}

// selectFrom returns the bases in located whose digests are in l, in the order of l.
func (l baseList) selectFrom(located []deltaBase) (bases []deltaBase) {
	for _, d := range l.digests() {
		for _, from := range located {
			if from.digest == d {
				bases = append(bases, from)
				break
			}
		}
	}
	return bases
}
