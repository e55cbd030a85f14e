package sitelist

import (
	"cmp"
	"errors"
	"slices"
)

// NoDirectives is the hash of empty directives.
const NoDirectives = "0"

// Directives are the instructions that a centre sends to all its sites beside their images. A site stores them at once, whatever hold,
// pause, window or budget it has. List.Hash does not cover them, because the form of that hash is fixed.
type Directives struct {
	// Hash differs for other content, and for content that was withdrawn and given again. Sites only repeat it.
	Hash   string  `json:"hash"`
	Blocks []Block `json:"blocks,omitempty"` // oldest first
	// Lifted has the IDs of blocks that sites have reported as lost, and that an administrator has then removed.
	Lifted []string `json:"lifted,omitempty"`

	Identity Identity `json:"identity,omitzero"`
}

// Directed returns the list's directives, which are empty if it has none.
func (l List) Directed() Directives {
	if l.Directives == nil {
		return Directives{Hash: NoDirectives}
	}
	return *l.Directives
}

// IsDirectivesHash reports whether text has the form of Directives.Hash.
func IsDirectivesHash(text string) bool { return text == NoDirectives || isHex(text, markBytes) }

func (d Directives) check() error {
	var hashErr error
	if !IsDirectivesHash(d.Hash) || len(d.Lifted) > maxBlockedDigests || slices.ContainsFunc(d.Lifted, isMalformedMark) {
		hashErr = errors.New("the directives have an invalid hash or ID")
	}
	return cmp.Or(hashErr, CheckBlocks(d.Blocks), d.Identity.Check())
}
