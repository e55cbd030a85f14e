package state

import (
	"bytes"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"
)

// The values of Candidate.Kind.
const (
	CandidateLink     = "link"
	CandidateManifest = "manifest"
)

// Candidate is a blob link or untagged manifest that is ready to expire.
type Candidate struct {
	Repo   string
	Digest digest.Digest
	Kind   string // CandidateLink or CandidateManifest
	Why    string // the reason, as text for operators
	Since  time.Time
	Size   int64 // blob size in bytes; set for links only
}

// Ages holds the expiry cutoffs, in log time. Links and untagged manifests used at or after their
// cutoff are kept. An Untagged of 0 keeps all manifests.
type Ages struct{ Links, Untagged int64 }

// Idle is one page of results from FindIdle.
type Idle struct {
	Found []Candidate
	Keys  int    // number of keys scanned
	Next  []byte // key to resume from; nil at the end
}

// FindIdle returns up to n expiry candidates. It starts at the key from and scans at most the given
// number of keys.
func (s *State) FindIdle(from []byte, a Ages, n, keys int) (f Idle, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return f, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	kinds := string(kindLink)
	if a.Untagged > 0 {
		kinds += string(kindUntagged)
	}
	err = walkRepos(snap, from, kinds, func(e repoEntry) (bool, error) {
		if len(f.Found) == n || f.Keys == keys {
			f.Next = bytes.Clone(e.key)
			return false, nil
		}
		f.Keys++
		c, ok, err := expiryCandidate(snap, e, a)
		if ok {
			f.Found = append(f.Found, c)
		}
		return true, err
	})
	return f, err
}

// expiryCandidate returns e as a Candidate if it has expired by the cutoffs in a.
func expiryCandidate(r pebble.Reader, e repoEntry, a Ages) (c Candidate, ok bool, err error) {
	var since int64
	if e.kind == kindLink {
		var l linkRecord
		if l, err = decodeLink(e.value); err == nil {
			ok, err = isLinkExpired(r, e.repo, e.digest, l, a.Links)
		}
		c.Size = l.size
		since, c.Kind, c.Why = l.lastUsed, CandidateLink, "no manifest of the repository names it"
	} else {
		if since, err = decodeTime(e.value); err == nil {
			_, ok, err = isManifestExpired(r, e.repo, e.digest, since, a.Untagged)
		}
		c.Kind, c.Why = CandidateManifest, "no tag, no other manifest and no subject keeps it"
	}
	if !ok || err != nil {
		return Candidate{}, false, err
	}
	c.Repo, c.Digest, c.Since = e.repo, formatDigest([]byte(e.digest)), time.Unix(0, since)
	return c, true, nil
}
