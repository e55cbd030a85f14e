package metadata

import (
	"github.com/opencontainers/go-digest"
)

// nameResolver is a state in which the commands of a log have had their effect.
type nameResolver interface {
	// ResolveName returns the manifest that tag names, or without a tag d if repo has that manifest, or else "".
	ResolveName(repo, tag string, d digest.Digest) (digest.Digest, error)
}

// omitRejected takes changes of a log from the newest to the oldest. The log does not say which commands were rejected, but
// the state shows it: a tag or manifest that is still there has outlasted each change after the one that has set it.
// Such a change must neither hide that one, nor be repeated.
func (l changeLog) omitRejected(changes []LoggedChange) (kept []LoggedChange) {
	isExplained := map[imageName]bool{} // a later change has set it
	for _, c := range changes {
		current, isKnown := l.resolveAfter(c, c.Tag)
		if !isKnown {
			kept = append(kept, c)
			continue
		}

		isDeletion := c.Action == ActionDelete
		c.isCurrent = !isDeletion && current == c.Digest
		if current != "" && !c.isCurrent && !isExplained[c.name()] {
			continue
		}
		if !isDeletion {
			isExplained[c.name()] = true
			isExplained[imageName{repo: c.Repo, digest: c.Digest}] = true
		}

		// An index that was not stored does not stand for its platforms.
		if len(c.children) > 0 {
			if stored, _ := l.resolveAfter(c, ""); stored == "" {
				c.children = nil
			}
		}
		kept = append(kept, c)
	}
	return kept
}

// resolveAfter returns what tag, or without a tag the digest of c, names in a state that has applied c.
func (l changeLog) resolveAfter(c LoggedChange, tag string) (current string, isKnown bool) {
	if l.names == nil || c.index > l.lastCommand.Index || c.Action == ActionConfigure || c.Action == ActionDeleteBlob {
		return "", false
	}

	d, err := l.names.ResolveName(c.Repo, tag, digest.Digest(c.Digest))
	return d.String(), err == nil
}
