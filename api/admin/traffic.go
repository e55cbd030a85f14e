package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// ZoneTraffic counts the blob bytes sent from one zone to another. Each receiving
// member counts from its own start, and members that did not respond are left out.
type ZoneTraffic struct {
	From      string `json:"from"`
	To        string `json:"to"`
	Pull      int64  `json:"pull"`      // bytes that pulling clients waited for
	Push      int64  `json:"push"`      // bytes of uploads and of the copies that pushes make
	Repair    int64  `json:"repair"`    // bytes copied because a blob had too few copies
	Rebalance int64  `json:"rebalance"` // bytes copied because a blob's owners changed

	Saved int64 `json:"saved,omitempty"` // bytes that delta transfers avoided sending
	// Deltas counts layers by result: "made" or "reused" for a delta transfer, and
	// otherwise the reason why the layer was sent whole.
	Deltas map[string]int64 `json:"deltas,omitempty"`
}

// wholeTransferReasons maps a key of ZoneTraffic.Deltas to an explanation of why the layer
// was sent whole. Small layers have no entry, because they cost little. A fast link has one, because its bytes may cost money.
var wholeTransferReasons = map[string]string{
	WholeFastLink:     "fast link",
	"no_base":         "no earlier version",
	"unknown_encoder": "unknown compression tool",
	"unreadable_base": "earlier version has unsupported zstd settings",
	"not_worth_it":    "a delta would save too little",
	"busy":            "a node was busy",
	"broken":          "a delta failed",
	"disk_full":       "a disk was full",
	"unsupported":     "the sender runs an older version, or --deltas=never",
}

// Whole returns how many layers were sent whole, apart from small ones,
// and the reasons as text, most frequent first.
func (z ZoneTraffic) Whole() (layers int64, why string) {
	var results, phrases []string
	for result, n := range z.Deltas {
		if n > 0 && wholeTransferReasons[result] != "" {
			results = append(results, result)
			layers += n
		}
	}
	slices.SortFunc(results, func(a, b string) int { return cmp.Or(cmp.Compare(z.Deltas[b], z.Deltas[a]), cmp.Compare(a, b)) })
	if len(results) == 1 {
		return layers, wholeTransferReasons[results[0]]
	}

	for _, result := range results {
		phrases = append(phrases, fmt.Sprintf("%s (%d)", wholeTransferReasons[result], z.Deltas[result]))
	}
	return layers, strings.Join(phrases, ", ")
}
