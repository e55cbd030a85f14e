package state

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// Scope limits a search to the repositories whose names begin like some patterns, so that the others cost nothing.
// It may include names that no pattern matches, so callers still test each name. The zero value includes all.
type Scope struct {
	isLimited bool
	// prefixes are sorted, and none begins with another. One that ends with the byte 0 is a whole name.
	prefixes []string
}

// NewScope returns the scope of repository patterns, as oci.ParsePattern takes them. Without a pattern, it is empty.
func NewScope(patterns ...string) Scope {
	var prefixes []string
	for _, pattern := range patterns {
		literal, _, hasWildcard := strings.Cut(pattern, "*")
		if !hasWildcard {
			literal += "\x00"
		}
		prefixes = append(prefixes, literal)

		if folder, isFolder := strings.CutSuffix(literal, "/"); isFolder { // team/** also matches team
			prefixes = append(prefixes, folder+"\x00")
		}
	}
	slices.Sort(prefixes)

	scope := Scope{isLimited: true}
	for _, prefix := range prefixes {
		if n := len(scope.prefixes); n == 0 || !strings.HasPrefix(prefix, scope.prefixes[n-1]) {
			scope.prefixes = append(scope.prefixes, prefix)
		}
	}
	return scope
}

// eachRepository calls fn for each repository in scope whose name sorts behind after, in byte order, until
// fn returns false. It costs one seek for each of them, and one for each prefix of the scope.
func eachRepository(r pebble.Reader, scope Scope, after string, fn func(repo string) (bool, error)) (err error) {
	it, err := newPrefixIter(r, []byte{keyRepo})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()

	prefixes := scope.prefixes
	if !scope.isLimited {
		prefixes = []string{""}
	}

	from := prefixEnd(repoPrefix(after))
	for _, prefix := range prefixes {
		start := append([]byte{keyRepo}, prefix...)
		if bytes.Compare(from, start) < 0 {
			from = start
		}

		for it.SeekGE(from) && bytes.HasPrefix(it.Key(), start) {
			name, _, found := bytes.Cut(it.Key()[1:], []byte{0})
			if !found {
				return ErrRecord
			}

			repo := string(name)
			if keepGoing, err := fn(repo); !keepGoing || err != nil {
				return err
			}
			from = prefixEnd(repoPrefix(repo))
		}

		if it.Error() != nil { // the next seek would clear the error, which Close returns
			break
		}
	}
	return nil
}

// Repositories lists the repositories in p.Scope that visible accepts (all if it is nil), in byte order. It
// stops when ctx ends.
func (s *State) Repositories(ctx context.Context, p Page, visible func(repo string) bool) (items []string, more bool, err error) {
	items, n := []string{}, pageLimit(p)
	if n == 0 {
		return items, false, nil
	}

	db, err := s.acquireDB()
	if err != nil {
		return nil, false, err
	}
	defer s.mu.RUnlock()

	err = eachRepository(db, p.Scope, p.Last, func(repo string) (bool, error) {
		if visible == nil || visible(repo) {
			more = len(items) == n
			if !more {
				items = append(items, repo)
			}
		}
		return !more, ctx.Err()
	})
	if err != nil {
		return nil, false, fmt.Errorf("list repositories: %w", err)
	}
	return items, more, nil
}

// EachRepository calls fn for each repository, in byte order, until it returns an error.
func (v *TagView) EachRepository(fn func(repo string) error) error {
	return v.EachRepositoryIn(Scope{}, fn)
}

// EachRepositoryIn is EachRepository for the repositories in scope.
func (v *TagView) EachRepositoryIn(scope Scope, fn func(repo string) error) error {
	return eachRepository(v.snapshot, scope, "", func(repo string) (bool, error) { return true, fn(repo) })
}
