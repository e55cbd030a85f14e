package state

import (
	"bytes"
	"errors"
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
	Keys  int    // number of keys examined
	Next  []byte // key to resume from; nil at the end
}

// FindIdle returns up to n expiry candidates: manifests by repository, and then links by digest. It
// starts at the key from and examines at most the given number of keys.
func (s *State) FindIdle(from []byte, a Ages, n, keys int) (f Idle, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return f, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	return findIdle(snap, from, a, n, keys)
}

// Position returns the digest at which the search for links resumes, or "" if that has not begun.
func (f Idle) Position() digest.Digest {
	if len(f.Next) == 0 || f.Next[0] != keyDigest {
		return ""
	}
	return formatDigest(f.Next[1 : 1+rawDigestLen(f.Next[1:])])
}

// idleSearch is the state of one call of FindIdle.
type idleSearch struct {
	Idle
	r                 pebble.Reader
	ages              Ages
	maxFound, maxKeys int
}

// findIdle returns one page of expired untagged manifests and links, starting at the key from. It finds at
// most n and examines at most the given number of keys. r must not change meanwhile.
func findIdle(r pebble.Reader, from []byte, a Ages, n, keys int) (_ Idle, err error) {
	s := &idleSearch{r: r, ages: a, maxFound: n, maxKeys: keys}
	if a.Untagged > 0 && bytes.Compare(from, []byte{keyDigest}) < 0 {
		err = s.searchManifests(from)
	}
	if a.Links > 0 && s.Next == nil && err == nil {
		err = s.searchLinks(from)
	}
	return s.Idle, err
}

func (s *idleSearch) isFull() bool { return len(s.Found) == s.maxFound || s.Keys == s.maxKeys }

func (s *idleSearch) addIfExpired(e repoEntry) error {
	c, ok, err := expiryCandidate(s.r, e, s.ages)
	if ok {
		s.Found = append(s.Found, c)
	}
	return err
}

func (s *idleSearch) searchManifests(from []byte) error {
	return walkRepos(s.r, from, string(kindUntagged), func(e repoEntry) (bool, error) {
		if s.isFull() {
			s.Next = bytes.Clone(e.key)
			return false, nil
		}
		s.Keys++
		return true, s.addIfExpired(e)
	})
}

// searchLinks scans the index by digest, where the links of a blob are next to the manifests that
// reference it. Only a link without such a manifest costs a random read, for its age.
func (s *idleSearch) searchLinks(from []byte) error {
	c, err := newDigestCursor(s.r, from)
	if err != nil {
		return err
	}
	var repos []string
	for s.Next == nil && err == nil && c.nextDigest() {
		if s.isFull() {
			s.Next = bytes.Clone(c.it.Key())
			break
		}
		// One repository more than the page can examine tells where the next page begins.
		for repos = repos[:0]; len(repos) <= s.maxKeys-s.Keys && c.seekKind(kindLink, ""); c.step() {
			repos = append(repos, string(c.rest()))
		}
		if len(repos) == 0 {
			s.Keys++
		}
		err = s.addExpiredLinks(c, repos)
	}
	return errors.Join(err, c.close())
}

// addExpiredLinks checks the link to the cursor's digest in each of repos, and adds the expired links to the
// result. repos must be sorted.
func (s *idleSearch) addExpiredLinks(c *digestCursor, repos []string) error {
	for _, repo := range repos {
		if s.isFull() {
			s.Next = linkIndexKey(rawDigest(c.digest()), repo)
			return nil
		}
		s.Keys++
		if c.seekKind(kindManifest, repo+"\x00") {
			continue
		}
		d := rawDigest(c.digest())
		_, err := get(s.r, repoKey(repo, kindLink, string(d)), func(v []byte) error {
			return s.addIfExpired(repoEntry{repo: repo, kind: kindLink, digest: d, value: v})
		})
		if err != nil {
			return err
		}
	}
	return nil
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
		since = l.lastUsed
		c.Kind = CandidateLink
		c.Why = "no manifest of the repository names it"
	} else {
		if since, err = decodeTime(e.value); err == nil {
			_, ok, err = isManifestExpired(r, e.repo, e.digest, since, a.Untagged)
		}
		c.Kind = CandidateManifest
		c.Why = "no tag, no other manifest and no subject keeps it"
	}
	if !ok || err != nil {
		return Candidate{}, false, err
	}
	c.Repo, c.Digest, c.Since = e.repo, formatDigest([]byte(e.digest)), time.Unix(0, since)
	return c, true, nil
}
