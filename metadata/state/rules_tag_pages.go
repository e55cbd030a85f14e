package state

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// The recall of a tag that rarely moves needs what the other tags of its group named long ago. A stack therefore
// sheds its old moves into pages, which are written once, so that a push costs the same however long the stack is.
//
// These limits affect the result of applying an entry, so changing one requires a new feature level.
const (
	maxStackTop   = 101 // moves in the record that each push rewrites; about 5 KB
	stackPageSize = 50
	maxStackPages = 200
)

// stackPage is a stored page. Its last entry is a gap at the time of the next move, so a page is true without its neighbours.
type stackPage struct {
	key   []byte
	moves tagStack
}

// listStackPages returns the pages of a tag, newest first.
func listStackPages(r pebble.Reader, repo, tag string) (pages []stackPage, _ error) {
	prefix := stackPagePrefix(repo, tag)
	err := scanPrefix(r, prefix, func(rest, value []byte) (bool, error) {
		moves, err := decodeTagStack(value)
		pages = append(pages, stackPage{slices.Concat(prefix, rest), moves})
		return err == nil, err
	})
	return pages, err
}

// addStackPages returns top with all earlier moves of its tag.
func addStackPages(r pebble.Reader, repo, tag string, top tagStack) (whole tagStack, _ error) {
	if len(top) == 0 || top[0].isCreation {
		return top, nil
	}
	pages, err := listStackPages(r, repo, tag)
	for _, page := range slices.Backward(pages) {
		whole = whole.join(page.moves)
	}
	whole = whole.join(top)
	whole.markTakenBack()
	return whole, err
}

// putTagStack stores moves that are newer than all pages of the tag.
func (t *tx) putTagStack(repo, tag string, s tagStack) error {
	hasNewPage := len(s) > maxStackTop
	for ; len(s) > maxStackTop; s = s[stackPageSize:] {
		next := &s[stackPageSize]
		next.isCreation = false // at the start of a record, it would say that no move came before
		page := slices.Concat(s[:stackPageSize], tagStack{{step: next.step, at: next.at, isBatch: next.isBatch}})
		if err := t.batch.Set(stackPageKey(repo, tag, page[0]), page.encode(), nil); err != nil {
			return err
		}
	}
	if err := t.batch.Set(tagStackKey(repo, tag), s.encode(), nil); err != nil || !hasNewPage {
		return err
	}
	return t.trimStackPages(repo, tag, maxStackPages)
}

// trimStackPages keeps the newest limit pages that still name an image of repo.
func (t *tx) trimStackPages(repo, tag string, limit int) error {
	pages, err := listStackPages(t.batch, repo, tag)
	if err != nil {
		return err
	}
	var unused [][]byte
	for i, page := range pages {
		isKept := i-len(unused) < limit
		if isKept {
			if isKept, err = t.hasImageOf(repo, page.moves); err != nil {
				return err
			}
		}
		if !isKept {
			unused = append(unused, page.key)
		}
	}
	return t.deleteKeys(unused...)
}

// hasImageOf reports whether an image of these moves is stored in repo, or can be undeleted.
func (t *tx) hasImageOf(repo string, moves tagStack) (bool, error) {
	for _, e := range moves {
		if exists, err := existsOrIsDeleted(t.batch, repo, kindManifest, string(e.digest)); exists || err != nil {
			return exists, err
		}
	}
	return false, nil
}

// cutStackPage splits what follows the repository in the key of a stack's top or page.
func cutStackPage(rest []byte) (tag string, isPage bool) {
	name, _, isPage := bytes.Cut(rest, []byte{0})
	return string(name), isPage
}
