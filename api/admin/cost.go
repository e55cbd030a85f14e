package admin

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
)

// LinkCost is what updates have taken on the links of some sites: their last ones, or those that brought one image. It
// covers layers and configurations, but not manifests, headers and TLS.
type LinkCost struct {
	Sites      int `json:"sites"`                // that the figures cover
	Unfinished int `json:"unfinished,omitempty"` // those of Sites that wait for more bytes
	// Unreported counts the sites whose cost is not known.
	Unreported int       `json:"unreported,omitempty"`
	Updated    time.Time `json:"updated,omitzero"` // when bytes last arrived
	// Size is that of the blobs which have arrived, and Bytes what has crossed. Both are absent if Sites is 0.
	Size  int64 `json:"size,omitempty"`
	Bytes int64 `json:"bytes,omitempty"`
	// StoppedBytes is the part of Bytes for downloads that were given up, as after a rollback. Size lacks their blobs.
	StoppedBytes int64 `json:"stoppedBytes,omitempty"`
	// Whole has the five layers that have taken the most bytes without a delta, or with one that saved little.
	Whole []WholeLayer `json:"whole,omitempty"`
}

// Summarize returns a text such as "downloaded 1.2 MiB instead of 64 MiB (98.1 % saved)".
func (c LinkCost) Summarize() string {
	switch {
	case c.Sites == 0 && c.Unreported > 0:
		return "not reported"
	case c.Sites == 0:
		return "no download reported"
	case c.isDistortedByStops():
		return fmt.Sprintf("downloaded %s, of which %s for cancelled downloads", FormatSize(c.Bytes), FormatSize(c.StoppedBytes))
	case !c.HasShare():
		return "downloaded " + FormatSize(c.Bytes) + " so far"
	}
	return "downloaded " + FormatSize(c.Bytes) + " " + DescribeSaving(c.Bytes, c.Size)
}

// DescribeSaving compares the bytes of a download with the size of its blobs. It returns the words that follow the
// bytes: "in full", or a text such as "instead of 64 MiB (98.1 % saved)".
func DescribeSaving(bytes, size int64) string {
	saved := 100 * float64(size-bytes) / float64(max(size, 1))
	switch {
	case saved <= -1:
		return "for " + FormatSize(size) + " of layers (nothing saved)"
	case saved < 0.1:
		return "in full"
	case bytes > 0:
		// Rounding must not suggest that nothing was downloaded.
		saved = min(saved, 99.9)
	}
	return fmt.Sprintf("instead of %s (%.1f %% saved)", FormatSize(size), saved)
}

// HasShare reports whether Bytes can be compared with Size.
func (c LinkCost) HasShare() bool {
	return c.Unfinished < c.Sites && c.Size > 0 && !c.isDistortedByStops()
}

// isDistortedByStops tolerates a tenth, so that one stopped site does not hide the share of a fleet.
func (c LinkCost) isDistortedByStops() bool { return c.StoppedBytes > c.Bytes/10 }

// SummarizeSites is Summarize with the numbers of sites, such as "3 sites downloaded 12 MiB in full".
func (c LinkCost) SummarizeSites() string {
	text := c.Summarize()
	if c.Sites > 0 {
		text = Pluralize(c.Sites, "site", "sites") + " " + text
	}
	if c.Unfinished > 0 && c.Unfinished < c.Sites {
		text += "; unfinished at " + Pluralize(c.Unfinished, "site", "sites")
	}
	if c.Unreported > 0 && c.Sites > 0 {
		text += "; not reported"
	}
	if c.Unreported > 0 {
		text += " by " + Pluralize(c.Unreported, "site", "sites")
	}
	return text
}

// FormatShare returns part as a percentage of whole, such as "1.9 %".
func FormatShare(part, whole int64) string {
	return FormatPercent(100 * float64(part) / float64(max(whole, 1)))
}

// FormatPercent returns a percentage such as "1.9 %". One above zero never shows as zero.
func FormatPercent(percent float64) string {
	switch {
	case percent <= 0, percent >= 10:
		return fmt.Sprintf("%.0f %%", percent)
	case percent < 0.1:
		return fmt.Sprintf("%.2f %%", max(percent, 0.01))
	}
	return fmt.Sprintf("%.1f %%", percent)
}

// WholeLayer is a layer of which all or a part crosses links without a delta.
type WholeLayer struct {
	Image  string        `json:"image"` // REPO:TAG or REPO@DIGEST
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size"`
	Sites  int           `json:"sites"`
	Bytes  int64         `json:"bytes"`  // on the links of all those sites
	Reason string        `json:"reason"` // one of WholeReasons
	Why    string        `json:"why"`    // Reason in words
	Remedy string        `json:"remedy"`
}

// These reasons for a whole layer are named in code. The others are results of delta transfers too.
const (
	WholeNoBase         = "no_base"
	WholeSmall          = "small"
	WholeFastLink       = "fast"
	WholeNotFetched     = "not_fetched" // only in a forecast
	wholeUnknownEncoder = "unknown_encoder"
	wholeOther          = "other"
)

type explanation struct{ why, remedy string }

// listExplanations returns the words for each reason why a layer crosses whole.
func listExplanations() map[string]explanation {
	return map[string]explanation{
		WholeNoBase:         {"the site has no similar layer", "this is normal for a first version; for an update, keep the old version pinned and at the centre until the new one has arrived"},
		wholeUnknownEncoder: {"the site cannot reproduce its compression", "upgrade the centre and the site, or push the layer with gzip"},
		"unreadable_base":   {"its earlier version needs a zstd dictionary or a very large window", "push with gzip, or with zstd at its default level"},
		"not_worth_it":      {"it differs too much from the site's layers for a delta", "put files that rarely change into layers of their own, and do not compress or encrypt files inside a layer"},
		WholeSmall:          {"it is too small for a delta", "no action is needed; deltas begin at 16 KiB"},
		WholeFastLink:       {"the link is so fast that a delta would have taken longer", "if the link is metered, give the site a --budget with flotilla edge set"},
		"busy":              {"a node was busy, or still fetching the layer", "give the site a --budget with flotilla edge set, so that it waits for the delta, and pin the image before clients pull it"},
		"disk_full":         {"a disk had no room for the unpacked layers", "free disk space at the site and at the centre"},
		"broken":            {"the delta failed", "read the site's log, and check whether a proxy cuts or changes responses"},
		"unsupported":       {"the site or the centre has deltas turned off, or is too old for them", "remove --deltas never from their nodes, and upgrade old ones"},
		WholeNotFetched:     {"the centre does not have it yet, so its full size is assumed", "pull the image through the centre, and ask again"},
		wholeOther:          {"the site gave no reason that this version knows", "upgrade the centre, or see flotilla status at the site"},
	}
}

// WholeReasons returns the sorted reasons why a layer crosses whole. A reason that is not among them counts as "other".
func WholeReasons() []string { return slices.Sorted(maps.Keys(listExplanations())) }

// SumByReason returns the bytes for each of WholeReasons that a site can report.
func SumByReason(reported map[string]int64) map[string]int64 {
	sums := map[string]int64{}
	for _, reason := range WholeReasons() {
		sums[reason] = 0
	}
	delete(sums, WholeNotFetched)
	for reason, bytes := range reported {
		if _, isKnown := sums[reason]; !isKnown {
			reason = wholeOther
		}
		sums[reason] += bytes
	}
	return sums
}

// Explain returns l with the words for its reason. isChunked says that the layer is zstd:chunked.
func (l WholeLayer) Explain(isChunked bool) WholeLayer {
	all := listExplanations()
	if _, isKnown := all[l.Reason]; !isKnown {
		l.Reason = wholeOther
	}
	l.Why = all[l.Reason].why
	l.Remedy = all[l.Reason].remedy
	switch {
	case isChunked && l.Reason == wholeUnknownEncoder:
		l.Why = "it is zstd:chunked at a level that the site cannot reproduce"
		l.Remedy = "push it with --compression-level 3"
	case isChunked:
		l.Remedy += "; zstd:chunked gets deltas only with --compression-level 3"
	}
	return l
}

// maxWholeLayers limits the lists that WholeLayerTally returns.
const maxWholeLayers = 5

// WholeLayerTally adds up whole layers over sites. Make one with a composite literal.
type WholeLayerTally map[wholeLayerKey]WholeLayer

type wholeLayerKey struct {
	digest    digest.Digest
	reason    string
	isChunked bool
}

// Add counts the sites and bytes of a layer.
func (t WholeLayerTally) Add(layer WholeLayer, isChunked bool) {
	key := wholeLayerKey{layer.Digest, layer.Reason, isChunked}
	if sum, isKnown := t[key]; isKnown {
		sum.Sites += layer.Sites
		sum.Bytes += layer.Bytes
		layer = sum
	}
	t[key] = layer
}

// ListLargest returns the layers that take the most bytes, with their explanations.
func (t WholeLayerTally) ListLargest() (largest []WholeLayer) {
	keys := slices.SortedFunc(maps.Keys(t), func(a, b wholeLayerKey) int {
		return cmp.Or(cmp.Compare(t[b].Bytes, t[a].Bytes), cmp.Compare(a.digest, b.digest), cmp.Compare(a.reason, b.reason))
	})
	for _, key := range keys[:min(len(keys), maxWholeLayers)] {
		largest = append(largest, t[key].Explain(key.isChunked))
	}
	return largest
}
