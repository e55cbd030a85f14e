package edge

import (
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// directiveState is what a scope stores about directives beside List.Directives, which are the ones in force.
type directiveState struct {
	// DirectivesIndex is the highest index of List.Centre that has brought directives. Unlike List.Index, an
	// import with ApplyOptions.AllowOlder does not lower it.
	DirectivesIndex uint64 `json:"directivesIndex,omitempty"`
	// KeptBlocks stay in force although List lacks them, because that list is held or older.
	KeptBlocks []sitelist.Block `json:"keptBlocks,omitempty"`
	// LostBlocks came from a centre that was since restored or replaced. That a list lacks them is no decision of an
	// administrator, so they stay until a list has them again or lifts them by their ID.
	LostBlocks []sitelist.Block `json:"lostBlocks,omitempty"`
	// BlockedIn has the repositories that the lists of a scope other than the site's own have named, sorted.
	BlockedIn []string `json:"blockedIn,omitempty"`
}

// acceptWithDirectives is acceptList, and also decides which directives are in force afterwards.
func (l *ledger) acceptWithDirectives(list sitelist.List, opts ApplyOptions, readTag tagReader, now time.Time) (isOlder bool, err error) {
	var before scope
	if s := l.Scopes[opts.Scope]; s != nil {
		before = *s
	}
	isSameEpoch := list.Centre == before.List.Centre && !list.Lineage.DivergesFrom(before.List.Lineage)
	isSameCentre := isSameEpoch || continues(list, before.List.Centre, before.List.Lineage)
	isBehind := isSameCentre && list.Index < before.DirectivesIndex
	if (isSameCentre && list.Directives == nil) || (isBehind && opts.Offline && !opts.AllowOlder) {
		list.Directives = before.List.Directives
	}
	if isOlder, err = l.acceptList(list, opts, readTag, now); isOlder || err != nil {
		return isOlder, err
	}
	s := l.Scopes[opts.Scope]
	if opts.Scope != "" {
		s.BlockedIn = slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Concat(s.BlockedIn, opts.namedRepos), maps.Keys(countTags(list))))))
	}
	if !isBehind {
		s.DirectivesIndex = list.Index
	}
	absent := removeListed(slices.Concat(before.KeptBlocks, before.List.Directed().Blocks), list)
	lost := before.LostBlocks
	s.KeptBlocks = nil
	if !isSameCentre {
		lost = slices.Concat(lost, absent)
	} else if isBehind || s.Hold == holdCentre {
		s.KeptBlocks = absent
	}
	s.LostBlocks = removeLifted(lost, list)
	l.dropBlockedPrevious(opts.Scope, now)
	return false, nil
}

// listBlocks returns the blocks that the scope's lists have put in force.
func (s *scope) listBlocks() []sitelist.Block {
	return slices.Concat(s.LostBlocks, s.KeptBlocks, s.List.Directed().Blocks)
}

// removeListed removes the blocks of images that list blocks too.
func removeListed(blocks []sitelist.Block, list sitelist.List) []sitelist.Block {
	return slices.DeleteFunc(blocks, func(b sitelist.Block) bool {
		return slices.ContainsFunc(list.Directed().Blocks, func(other sitelist.Block) bool { return other.Digest == b.Digest })
	})
}

// removeLifted returns a copy of the lost blocks without those that list has again, or lifts.
func removeLifted(lost []sitelist.Block, list sitelist.List) []sitelist.Block {
	return slices.DeleteFunc(removeListed(slices.Clone(lost), list), func(b sitelist.Block) bool {
		return slices.Contains(list.Directed().Lifted, b.ID())
	})
}
