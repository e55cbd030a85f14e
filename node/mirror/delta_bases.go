package mirror

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Headers of a delta transfer, which package mesh writes and reads.
const (
	offeredBasesHeader = "If-None-Match"  // one quoted digest in each value
	chosenBaseHeader   = "Delta-Base"     // the bases that the upstream chose: quoted, and separated by commas
	deltaResultHeader  = "Flotilla-Delta" // how a delta was made, or why there is none
)

// quotedEmptyBase is oci.EmptyDeltaBase as a value of offeredBasesHeader.
const quotedEmptyBase = `"` + string(oci.EmptyDeltaBase) + `"`

// restrictBases returns the headers of a delta request with only those bases that an image of
// u's repositories names and the empty base, or nil if no base is left. hasForeign reports whether one of them is
// from another repository than target.
//
// The mesh finds bases by following annotations that the upstream controls, so they can be layers
// of any repository. A digest is enough to request a layer through a mirrored repository: an
// upstream must not learn those of the mesh's own repositories, or of another upstream's.
func (m *Mirror) restrictBases(u *upstreamConfig, target string, request http.Header) (offer http.Header, hasForeign bool, err error) {
	candidates := request.Values(offeredBasesHeader)
	if len(candidates) == 0 {
		return nil, false, nil
	}
	bases := make([]digest.Digest, len(candidates))
	for i, quoted := range candidates {
		bases[i] = digest.Digest(strings.Trim(quoted, `"`))
	}
	upstreams := m.upstreams.Current() // before Homes, whose callback must not read the settings
	isAllowed := map[digest.Digest]bool{oci.EmptyDeltaBase: true}
	err = m.Catalog.Homes(bases, func(i int, repo, _ string) metadata.Look {
		if owner := upstreams.Lookup(repo); owner == nil || owner.Host != u.Host {
			return metadata.Elsewhere
		}
		isAllowed[bases[i]] = true
		hasForeign = hasForeign || repo != target
		return metadata.Enough
	})
	var allowed []string
	for i, base := range bases {
		if isAllowed[base] {
			allowed = append(allowed, candidates[i])
		}
	}
	if err != nil || len(allowed) == 0 {
		return nil, false, err
	}
	offer = request.Clone()
	offer[offeredBasesHeader] = allowed
	return offer, hasForeign, nil
}

// maxBlobToBasesRatio is how many times larger than all its bases a blob may be for a site to offer them.
const maxBlobToBasesRatio = 32

// areBasesTooSmall reports whether the offered bases could save only a sliver of j's blob. The attempt
// would delay the first byte, and cost a round trip when the centre gives up.
func (m *Mirror) areBasesTooSmall(ctx context.Context, j *fetchJob, offer http.Header) bool {
	var total int64
	for _, quoted := range offer.Values(offeredBasesHeader) {
		base := digest.Digest(strings.Trim(quoted, `"`))
		if base == oci.EmptyDeltaBase {
			continue
		}
		size, err := m.blobSizeFromMetadata(ctx, j.Repo, base)
		if err != nil || size < 0 { // the base is of another repository
			return false
		}
		total += size
	}
	return total < j.Size/maxBlobToBasesRatio
}

// keepOnlyEmptyBase returns offer without its layers, or nil if it has no other base.
func keepOnlyEmptyBase(offer http.Header) http.Header {
	if !slices.Contains(offer.Values(offeredBasesHeader), quotedEmptyBase) {
		return nil
	}
	offer = offer.Clone()
	offer.Set(offeredBasesHeader, quotedEmptyBase)
	return offer
}

// offersLayers reports whether offer names a base other than the empty one.
func offersLayers(offer http.Header) bool {
	return slices.ContainsFunc(offer.Values(offeredBasesHeader), func(base string) bool { return base != quotedEmptyBase })
}

// adjustDeltaResponse corrects the upstream's response headers for a delta request whose bases were filtered.
// request holds the headers that the mesh asked with, and offer the headers that were actually sent. The mesh
// does not know about the filtering.
func adjustDeltaResponse(response, request, offer http.Header) {
	offered := offer.Values(offeredBasesHeader)
	for chosen := range strings.SplitSeq(response.Get(chosenBaseHeader), ",") {
		if !slices.Contains(offered, chosen) {
			response.Del(chosenBaseHeader) // so the mesh refuses a delta from a base that was withheld
		}
	}
	if len(request) > 0 && !offersLayers(offer) && response.Get(chosenBaseHeader) == "" {
		response.Set(deltaResultHeader, "no_base")
	}
}
