package sitelist

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	maxBlockedDigests = 1000 // of one centre, counting parts
	maxReasonBytes    = 200
	maxBlockMarks     = 8 // in a report
	maxLostBlocks     = 4 // in a report
	markBytes         = 8
)

// Block forbids pulling and tagging an image, in all repositories.
type Block struct {
	Digest digest.Digest   `json:"digest"`
	Parts  []digest.Digest `json:"parts,omitempty"` // the manifests below an index, which are blocked with it
	Reason string          `json:"reason"`
	// Added is later than that of all earlier blocks of the same centre, also of removed ones.
	Added time.Time `json:"added"`
	// Via has the IDs of the meshes that have passed the block on to the one that holds it, first the one that added it.
	Via []string `json:"via,omitempty"`
}

// Digests returns the manifests that the block covers.
func (b Block) Digests() []digest.Digest { return slices.Concat([]digest.Digest{b.Digest}, b.Parts) }

// Mark identifies the block of a List.Centre in a report. An image that is blocked again gets another mark.
func (b Block) Mark(centre string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s %d", Trunk(centre), b.Digest, b.Added.UnixNano()))
	return hex.EncodeToString(sum[:markBytes])
}

// ID identifies the block in Directives.Lifted, whichever centre has added it.
func (b Block) ID() string { return b.Mark("") }

// Mark says what the centre has done about the blocked image of an entry. It is zero for an image that is not blocked.
// A site need not hold a marked image, and keeps what the tag names there. Without the entry, it would remove a good
// image, and switch the rest of the group.
type Mark int

// The marks. If several pins select a tag, the highest counts.
const (
	MarkBlocked  Mark = iota + 1 // the list has nothing in its place
	MarkReplaced                 // an earlier version has returned to the list, under other tags
	MarkRetired                  // the rest of the group has returned to a release without this tag
)

// listMarkTexts returns Image.Referrers for each Mark. Sites of every version hash and store that field, so a
// report on a list with a mark never vouches for the list without it.
func listMarkTexts() []string { return []string{"", "blocked", "replaced", "retired"} }

// WithMark returns the entry of a tag whose image the centre has blocked.
func (i Image) WithMark(m Mark) Image {
	i.Referrers = listMarkTexts()[m]
	i.Selected = nil
	return i
}

// GetMark returns the mark that WithMark has set, or zero.
func (i Image) GetMark() Mark { return Mark(max(0, slices.Index(listMarkTexts(), i.Referrers))) }

// MarkBlocked is WithMark for the lowest mark.
func (i Image) MarkBlocked() Image { return i.WithMark(MarkBlocked) }

// IsBlocked reports whether the entry has a mark.
func (i Image) IsBlocked() bool { return i.GetMark() != 0 }

// ListUnreplaced returns the blocked entries of l for which it has nothing that a client could pull instead: those that a pin
// names, unless an earlier version has returned, and those whose repository has no good image.
func (l List) ListUnreplaced() (unreplaced []Image) {
	if !slices.ContainsFunc(l.Images, Image.IsBlocked) {
		return nil
	}
	isAttachment := func(i Image) bool { return oci.SubjectOfTag(i.Tag, i.Digest) != "" }
	hasGoodImage := map[string]bool{}
	for _, i := range l.Images {
		if !i.IsBlocked() && !isAttachment(i) {
			hasGoodImage[i.Repo] = true
		}
	}
	for _, i := range l.Images {
		isIrreplaceable := i.IsNamed && i.GetMark() != MarkReplaced
		if i.IsBlocked() && !isAttachment(i) && (isIrreplaceable || !hasGoodImage[i.Repo]) {
			unreplaced = append(unreplaced, i)
		}
	}
	return unreplaced
}

// WithDirectives returns the report of a site that has stored list, and keeps the blocks lost beside it.
func (r Report) WithDirectives(list List, lost ...Block) Report {
	d := list.Directed()
	r.Directives = d.Hash
	r.Blocks = nil
	r.LostBlocks = nil
	for _, b := range lost[:min(len(lost), maxLostBlocks)] {
		b.Parts = nil
		r.LostBlocks = append(r.LostBlocks, b)
	}
	for _, b := range d.Blocks[max(0, len(d.Blocks)-maxBlockMarks):] {
		r.Blocks = append(r.Blocks, b.Mark(list.Centre))
	}
	return r
}

// CheckBlocks validates all blocks of a centre.
func CheckBlocks(blocks []Block) error {
	count := 0
	for _, b := range blocks {
		count += 1 + len(b.Parts)
		if count > maxBlockedDigests {
			return fmt.Errorf("at most %d digests can be blocked, counting the platforms of each index", maxBlockedDigests)
		}
		isPrintable := utf8.ValidString(b.Reason) && !strings.ContainsFunc(b.Reason, func(c rune) bool { return unicode.In(c, unicode.Cc, unicode.Cf, unicode.Zl, unicode.Zp) })
		if strings.TrimSpace(b.Reason) == "" || len(b.Reason) > maxReasonBytes || !isPrintable {
			return fmt.Errorf("a block needs a reason: one line of at most %d bytes", maxReasonBytes)
		}
		for _, d := range b.Digests() {
			if _, err := oci.ParseDigest(d.String()); err != nil {
				return err
			}
		}
	}
	return nil
}

func isMalformedMark(mark string) bool { return !isHex(mark, markBytes) }

// BlocksImage reports whether one of the blocks covers the manifest.
func (d Directives) BlocksImage(manifest digest.Digest) bool {
	return slices.ContainsFunc(d.Blocks, func(b Block) bool { return slices.Contains(b.Digests(), manifest) })
}
