package sitelist

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// MaxUseBytes is the size that Use.Images may add to MaxReportBytes.
const MaxUseBytes = 128 << 10

const maxUsedImages = 250

// Use is the images that a site runs, or has lately served, beside its list. It is zero if the site reports none.
//
// A report has only Hash and Omitted, until the centre asks for the images with a ReportResponse.
type Use struct {
	Hash    string      `json:"hash"` // of Images
	Images  []UsedImage `json:"images,omitempty"`
	Omitted int         `json:"omitted,omitempty"` // how many more there are
}

// UsedImage is an image of a Use.
type UsedImage struct {
	Repo    string        `json:"repo"`
	Digest  digest.Digest `json:"digest"`
	Running bool          `json:"running,omitempty"` // otherwise it has lately been pulled or run
}

// ReportResponse is the body of a response with status 200 to a report.
type ReportResponse struct {
	WantsUse  bool `json:"wantsUse"`            // the next report should have Use.Images
	WantsCost bool `json:"wantsCost,omitempty"` // the next report should have the Cost
	WantsRuns bool `json:"wantsRuns,omitempty"` // the next report should have the Runs

	// WantsLogbook asks for a LogbookUpload with the entries that follow LogbookAfter, or with all if that is empty.
	WantsLogbook bool   `json:"wantsLogbook,omitempty"`
	LogbookAfter string `json:"logbookAfter,omitempty"`
}

// Limit returns u with as many images as a report allows and maxBytes of JSON hold, and with their hash. Running ones come first.
func (u Use) Limit(maxBytes int) Use {
	images := slices.SortedFunc(slices.Values(u.Images), func(a, b UsedImage) int {
		switch {
		case a.Running == b.Running:
			return cmp.Or(cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Digest, b.Digest))
		case a.Running:
			return -1
		}
		return 1
	})
	fitting := 0
	for _, image := range images[:min(len(images), maxUsedImages)] {
		maxBytes -= len(`{"repo":"","digest":"","running":true},`) + len(image.Repo) + len(image.Digest)
		if maxBytes >= 0 {
			fitting++
		}
	}
	return Use{Hash: hashUsedImages(images[:fitting]), Images: images[:fitting], Omitted: u.Omitted + len(images) - fitting}
}

// IsWhole reports whether u has the images that its hash stands for, which may be none.
func (u Use) IsWhole() bool { return u.Hash == hashUsedImages(u.Images) }

func hashUsedImages(images []UsedImage) string {
	h := sha256.New()
	for _, i := range images {
		fmt.Fprintln(h, i.Repo, i.Digest, i.Running)
	}
	return hex.EncodeToString(h.Sum(nil)[:hashBytes])
}

// isMalformed also compares the images with the hash, by which a centre shares them between sites.
func (u Use) isMalformed() bool {
	isInvalid := func(i UsedImage) bool { return oci.CheckName(i.Repo) != nil || i.Digest.Validate() != nil }
	return u.Omitted < 0 || (u.Hash != "" && !IsHash(u.Hash)) || len(u.Images) > maxUsedImages ||
		slices.ContainsFunc(u.Images, isInvalid) || (len(u.Images) > 0 && !u.IsWhole())
}
