package deltas

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// deltaFormat is the version of a delta's records and of their content. A receiver offers the format
// that it prefers, and a sender that knows none of the offered ones sends the whole blob. The bytes and the
// meaning of a released format never change. Neither does its number, which journals store.
type deltaFormat int

const (
	noDeltaFormat deltaFormat = iota
	deltaFormat2
	// deltaFormat2Fast trades bytes for CPU time: it leaves archives closed, and uses the codec
	// delta.Runs. Its headers, records and bases are those of deltaFormat2.
	deltaFormat2Fast
	// deltaFormatTokens compares the DEFLATE tokens of gzip layers, so it works with every encoder. Its headers,
	// records and bases are those of deltaFormat2. If the receiver lists it after its preferred format, a delta
	// of that format may have the recipe recode.Tokens, and is then one of tokens.
	deltaFormatTokens
	// deltaFormat3 is deltaFormat2, except that a delta may have a recOpened, and then opens only the archives that have changed.
	deltaFormat3
)

// deltaFormatNames holds each format's name in the headers of RFC 3229.
var deltaFormatNames = []string{
	noDeltaFormat:     "",
	deltaFormat2:      "flotilla-delta-2",
	deltaFormat2Fast:  "flotilla-delta-2-fast",
	deltaFormatTokens: "flotilla-delta-tokens",
	deltaFormat3:      "flotilla-delta-3",
}

// deltaOffer is the A-IM header of every request for a delta. Senders compare the whole value, so it names no format
// that is in use.
const deltaOffer = "flotilla-delta-1"

// formatsHeader lists the formats that the receiver accepts. In a response
// it names deltaFormatTokens, to say that the receiver may ask for that if the rebuild fails.
const formatsHeader = "Flotilla-A-IM"

func (f deltaFormat) String() string { return deltaFormatNames[f] }

// opensAllArchives reports whether f compares archives of every kind by their content, which gives the smallest deltas.
func (f deltaFormat) opensAllArchives() bool { return f.streamsToExpand() == recode.ExpandAll }

// forRecipe returns the format of the content of a delta that was negotiated as f, and has the given recipe.
func (f deltaFormat) forRecipe(recipe recode.Recipe) deltaFormat {
	if recipe.Family == recode.Tokens {
		return deltaFormatTokens
	}
	return f
}

// offerDeltaFormats adds the headers that offer preferred and its fallbacks to a request.
func offerDeltaFormats(h http.Header, preferred deltaFormat) {
	h.Set("A-IM", deltaOffer)
	h.Set(formatsHeader, preferred.String())
	if preferred == deltaFormat3 {
		h.Add(formatsHeader, deltaFormat2.String())
	}
	if preferred.opensAllArchives() || preferred == deltaFormat2Fast {
		h.Add(formatsHeader, deltaFormatTokens.String())
	}
}

// listKnownFormats returns the formats in the formatsHeader of h that this node supports, in their order.
func listKnownFormats(h http.Header) (formats []deltaFormat) {
	for _, value := range h.Values(formatsHeader) {
		for name := range strings.SplitSeq(value, ",") {
			if format, isKnown := parseDeltaFormat(strings.TrimSpace(name)); isKnown {
				formats = append(formats, format)
			}
		}
	}
	return formats
}

// listsTokens reports whether the node that sent the request or response with the header h knows deltaFormatTokens.
func listsTokens(h http.Header) bool { return slices.Contains(listKnownFormats(h), deltaFormatTokens) }

// negotiateDeltaFormat returns the first of the requester's formats that this node supports, or noDeltaFormat.
func negotiateDeltaFormat(h http.Header) deltaFormat {
	if formats := listKnownFormats(h); len(formats) > 0 {
		return formats[0]
	}
	return noDeltaFormat
}

// parseDeltaFormat returns the format with the given name, and whether it is known.
func parseDeltaFormat(name string) (deltaFormat, bool) {
	if i := slices.Index(deltaFormatNames, name); i > int(noDeltaFormat) {
		return deltaFormat(i), true
	}
	return noDeltaFormat, false
}

// startupFactor returns the multiple of the usual computing time that a delta of format f may take for its
// first pieces, because of the work that comes before its first byte.
func (f deltaFormat) startupFactor() int64 {
	if f == deltaFormat2Fast || f == deltaFormatTokens {
		// The sender also reads the layer and the candidates, to select the bases.
		return 2
	}
	return 4 // opening archives means compressing them again
}

// baseList names the layers from which the base of a delta is made. These are the
// candidates, and the record recBases says which parts of them the sender chose. A baseList is the
// value of the Delta-Base header: quoted digests, separated by commas. As a string, it can be
// compared and stored.
type baseList string

func newBaseList(bases []Base) baseList {
	quoted := make([]string, len(bases))
	for i, from := range bases {
		quoted[i] = strconv.Quote(from.Digest.String())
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
func (l baseList) selectFrom(located []Base) (bases []Base) {
	for _, d := range l.digests() {
		for _, from := range located {
			if from.Digest == d {
				bases = append(bases, from)
				break
			}
		}
	}
	return bases
}
