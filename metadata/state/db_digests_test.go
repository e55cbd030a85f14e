package state

import (
	"bytes"
	"cmp"
	"crypto/sha512"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// randomState returns a replica after random pushes and deletions. Its repositories have names that are
// prefixes of each other, and share their blobs.
func randomState(t *testing.T, rng *rand.Rand) *replica {
	r, repos := newReplica(t), []string{"a", "a-b", "a/b", "ab", "b", "c", "d", "e"}
	cmds := []*wire.Command{command(0, founded(founderOfLevel(FeatureLevel), true))}
	blob := func() string { return fmt.Sprint("blob", rng.IntN(1+rng.IntN(40))) }
	for minute := range 400 {
		repo, image := repos[rng.IntN(len(repos))], fmt.Sprint("image", rng.IntN(20))
		long := fmt.Sprintf("sha512:%x", sha512.Sum512([]byte(blob())))
		ops := []any{
			pushed(repo, blob()), pushed(repo, blob()), pushed(repo, blob()), pushed(repo, image), &wire.Link{Repo: repo, Digest: long, Size: 7},
			imageOf(repo, image, []string{"v1"}, blob(), blob()), imageOf(repo, image, nil, "blob0"), placed(imageOf(repo, image, nil, blob())),
			parent(repo, image, nil, "image0"), dropped(repo, image), unlinked(repo, blob()), lost(blob(), minute+1),
		}
		cmds = append(cmds, command(minute, ops[rng.IntN(len(ops))]))
	}
	r.do(cmds...) // some are refused
	return r
}

// The scans of the index by digest agree with a walk over the repositories that looks up each link,
// however they are cut into pages.
func TestDigestScansAgreeWithLookups(t *testing.T) {
	if testing.Short() {
		t.Skip("applies many entries")
	}
	for seed := range uint64(8) {
		rng := rand.New(rand.NewPCG(seed, 0))
		r, ages := randomState(t, rng), Ages{Links: minute(200 + rng.IntN(200)), Untagged: minute(200 + rng.IntN(200))}
		var want []Candidate
		wanted := map[digest.Digest]bool{}
		must(t, walkRepos(r.db, nil, string([]byte{kindLink, kindManifest, kindUntagged}), func(e repoEntry) (bool, error) {
			d := formatDigest([]byte(e.digest))
			if e.kind == kindManifest {
				m, err := decodeManifest(e.value)
				wanted[d] = wanted[d] || !m.inline
				return true, err
			}
			wanted[d] = wanted[d] || e.kind == kindLink
			c, ok, err := expiryCandidate(r.db, e, ages)
			if ok {
				want = append(want, c)
			}
			return true, err
		}))
		must(t, scanPrefix(r.db, []byte{keyDeleted}, func(key, value []byte) (bool, error) {
			if _, name, _ := bytes.Cut(key, []byte{0}); name[0] == kindTag {
				return true, nil
			}
			deleted, err := decodeDeletedManifest(value)
			for _, b := range deleted.blobs {
				wanted[formatDigest([]byte(b.digest))] = true
			}
			return true, err
		}))
		if len(want) < 10 {
			t.Fatalf("seed %d: only %d candidates", seed, len(want))
		}
		for _, page := range [][2]int{{1000, 1000}, {1, 1000}, {1000, 1}, {2, 3}} {
			if got := findAllIdle(t, r, ages, page[0], page[1]); !slices.Equal(got, sortCandidates(want)) {
				t.Errorf("seed %d, pages of %v: got %v, want %v", seed, page, got, want)
			}
		}
		checkUnsized(t, r, wanted)
	}
}

func sortCandidates(all []Candidate) []Candidate {
	slices.SortFunc(all, func(a, b Candidate) int {
		return cmp.Or(cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Digest, b.Digest))
	})
	return all
}

func findAllIdle(t *testing.T, r *replica, a Ages, n, keys int) (all []Candidate) {
	for from := []byte(nil); ; {
		f, err := r.FindIdle(from, a, n, keys)
		must(t, err)
		if len(f.Found) > n || f.Keys > keys {
			t.Fatalf("a page has %d candidates from %d keys", len(f.Found), f.Keys)
		}
		all, from = append(all, f.Found...), f.Next
		if from == nil {
			return sortCandidates(all)
		}
	}
}

// checkUnsized compares WantedUnsized with the wanted digests, with Wanted and with BlobUses.
func checkUnsized(t *testing.T, r *replica, wanted map[digest.Digest]bool) {
	sized, err := r.Wanted("", 1000)
	must(t, err)
	last := digest.Digest("")
	for _, w := range sized {
		page, err := r.WantedUnsized(last, 1)
		must(t, err)
		uses, err := r.BlobUses([]digest.Digest{w.Digest})
		must(t, err)
		if !slices.Equal(page, []Want{{w.Digest, -1, w.Lost}}) || !wanted[w.Digest] || uses[0].Size != w.Size || uses[0].IsLost != w.Lost {
			t.Fatalf("%v is listed as %v, with the use %v", w, page, uses)
		}
		last, wanted[w.Digest] = w.Digest, false
	}
	for d, isWanted := range wanted {
		if isWanted {
			t.Errorf("%s is not listed", d)
		}
	}
}

// countingReader counts the reads that start at a random place.
type countingReader struct {
	pebble.Reader
	reads int
}

func (r *countingReader) Get(key []byte) ([]byte, io.Closer, error) {
	r.reads++
	return r.Reader.Get(key)
}

func (r *countingReader) NewIter(o *pebble.IterOptions) (*pebble.Iterator, error) {
	r.reads++
	return r.Reader.NewIter(o)
}

func TestDigestScansReadSequentially(t *testing.T) {
	const images = 100
	r := newReplica(t)
	cmds := []*wire.Command{command(0, founderOfLevel(2)), command(0, pushed("a", "unused"))}
	for i := range images {
		repo, layer := fmt.Sprint("repo", i%7), fmt.Sprint(i)
		cmds = append(cmds, command(0, pushed(repo, "base")), command(0, pushed(repo, layer)), command(0, imageOf(repo, "image"+layer, []string{layer}, "base", layer)))
	}
	r.must(cmds...)
	db := &countingReader{Reader: r.db}
	if all, err := listWanted(db, "", 1000, false); err != nil || len(all) != images+2 || db.reads != 1 {
		t.Errorf("%d wanted blobs took %d reads: %v", len(all), db.reads, err)
	}
	db.reads = 0
	if f, err := findIdle(db, nil, Ages{Links: minute(1)}, 1000, 1000); err != nil || len(f.Found) != 1 || db.reads > 3 {
		t.Errorf("%d unused links took %d reads: %v", len(f.Found), db.reads, err)
	}
}
