package sitelist

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Limits of a Cost; see Cost.Trim.
const (
	maxCostBytes   = 2560 // of its JSON
	maxCostImages  = 32
	maxWholeLayers = 3 // of one image
	maxCostWords   = 12
	maxCostWord    = 32
	maxKeptImages  = 32
	// maxByteCount is 16 TiB. With it, no sum over a fleet can overflow.
	maxByteCount = 1 << 44
)

// NeverWhole is the Cost.MinWholeSize of a site that takes deltas for layers of any size.
const NeverWhole = -1

// Cost is what the last update has taken on a site's link, and what the centre needs to predict the next one. An update
// begins with the first byte that a list makes the site download, and ends once the site waits for no further one.
// The counts cover layers and configurations, but not manifests, headers and TLS.
type Cost struct {
	Updated      time.Time `json:"updated,omitzero"` // when bytes last arrived; zero before the first update
	IsUnfinished bool      `json:"unfinished,omitempty"`
	Size         int64     `json:"size,omitempty"`  // of the blobs that have arrived
	Bytes        int64     `json:"bytes,omitempty"` // that have crossed, also in attempts that failed
	// StoppedBytes is the part of Bytes for blobs that had not arrived when the update ended.
	StoppedBytes int64 `json:"stoppedBytes,omitempty"`
	// WholeBytes is the part of Bytes for layers that came without a delta, by WholeLayer.Reason.
	WholeBytes map[string]int64 `json:"wholeBytes,omitempty"`
	// Images begins with the most expensive images of the last update. Those of other repositories from earlier updates follow.
	Images []ImageCost `json:"images,omitempty"`

	// Formats names the formats of deltas that the site accepts. It is empty if the site takes no deltas.
	Formats []string `json:"formats,omitempty"`
	// MinWholeSize is the size from which the site would download a layer without a delta, because its centre is on a fast
	// local network. It is NeverWhole on any other link, and 0 if the site does not report it.
	MinWholeSize int64 `json:"minWholeSize,omitempty"`
	// Kept has the ReferrerID of images that the site has served or staged before, and still stores.
	Kept []string `json:"kept,omitempty"`
}

// MayOmitKept reports whether Trim may have cut Kept.
func (c Cost) MayOmitKept() bool { return len(c.Kept) >= maxKeptImages }

// ImageCost is what one image has taken, with its attachments. A blob of several images counts for one of them.
type ImageCost struct {
	Name
	ID        string       `json:"id"` // the ReferrerID of its digest
	Size      int64        `json:"size"`
	Bytes     int64        `json:"bytes"`
	IsEarlier bool         `json:"earlier,omitempty"` // it is not a part of the last update
	Whole     []WholeLayer `json:"whole,omitempty"`   // the most expensive first
}

// WholeLayer is a layer of which all or a part has crossed without a delta.
type WholeLayer struct {
	Digest    digest.Digest `json:"digest"`
	Size      int64         `json:"size"`
	Bytes     int64         `json:"bytes"`
	Reason    string        `json:"reason"`            // a result of a delta transfer, such as no_base
	IsChunked bool          `json:"chunked,omitempty"` // its manifest marks it as zstd:chunked
}

// Trim returns a sorted copy of c within its limits, without any part that is malformed. A centre calls it on whatever a
// site sends, because a wrong figure must not make it refuse the rest of the report.
func (c Cost) Trim() Cost {
	c.Updated = c.Updated.UTC().Truncate(time.Second)
	if year := c.Updated.Year(); year < 1 || year > 9999 { // JSON cannot encode such a time
		c.Updated = time.Time{}
	}
	c.Size = clampBytes(c.Size)
	c.Bytes = clampBytes(c.Bytes)
	c.StoppedBytes = min(clampBytes(c.StoppedBytes), c.Bytes)
	byReason := map[string]int64{}
	for _, reason := range keepValid(slices.Sorted(maps.Keys(c.WholeBytes)), maxCostWords, isWord) {
		byReason[reason] = clampBytes(c.WholeBytes[reason])
	}
	c.WholeBytes = byReason
	c.Formats = keepValid(c.Formats, maxCostWords, isWord)
	c.MinWholeSize = max(c.MinWholeSize, NeverWhole)
	c.Kept = keepValid(c.Kept, maxKeptImages, isImageID)
	c.Images = keepValid(slices.SortedStableFunc(slices.Values(c.Images), compareImageCosts), maxCostImages, ImageCost.isValid)
	for i, image := range c.Images {
		c.Images[i] = image.trim()
	}
	for len(c.Images) > 0 {
		if body, err := json.Marshal(c); err == nil && len(body) <= maxCostBytes {
			break
		}
		c.Images = c.Images[:len(c.Images)-1]
	}
	return c
}

// compareImageCosts orders the images of the last update by their bytes. The earlier ones follow, and keep their order.
func compareImageCosts(a, b ImageCost) int {
	rank := func(i ImageCost) int64 {
		if i.IsEarlier {
			return -1
		}
		return i.Bytes
	}
	return cmp.Compare(rank(b), rank(a))
}

func (i ImageCost) isValid() bool {
	return oci.CheckName(i.Repo) == nil && oci.CheckTag(i.Tag) == nil && isImageID(i.ID)
}

func (i ImageCost) trim() ImageCost {
	i.Size = clampBytes(i.Size)
	i.Bytes = clampBytes(i.Bytes)
	sorted := slices.SortedStableFunc(slices.Values(i.Whole), func(a, b WholeLayer) int { return cmp.Compare(b.Bytes, a.Bytes) })
	i.Whole = keepValid(sorted, maxWholeLayers, func(l WholeLayer) bool { return l.Digest.Validate() == nil && isWord(l.Reason) })
	for n, layer := range i.Whole {
		i.Whole[n].Size = clampBytes(layer.Size)
		i.Whole[n].Bytes = clampBytes(layer.Bytes)
	}
	return i
}

// keepValid returns a new slice with the first n valid items.
func keepValid[T any](items []T, n int, isValid func(T) bool) (kept []T) {
	for _, item := range items {
		if len(kept) < n && isValid(item) {
			kept = append(kept, item)
		}
	}
	return kept
}

func clampBytes(n int64) int64 { return min(max(n, 0), maxByteCount) }

func isImageID(text string) bool { return isHex(text, 6) }

func isWord(text string) bool { return len(text) <= maxCostWord && oci.CheckTag(text) == nil }
