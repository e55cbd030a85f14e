package state

import (
	"bytes"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// TestTaggedNeverGoesBack: a read by tag shows what was applied before it began,
// and what any read before it has shown, while entries and snapshots come in.
func TestTaggedNeverGoesBack(t *testing.T) {
	if testing.Short() {
		t.Skip("applies many entries")
	}
	r, ahead := sparse(t), sparse(t)
	var applied, shown atomic.Int64
	move := func(s *replica, n int64) { s.must(command(0, imageOf("a", fmt.Sprint(n), []string{"v"}))) }
	move(r, 0)
	move(ahead, 0)
	stop := repeatInBackground(t, 4, func(int) bool {
		least := max(applied.Load(), shown.Load())
		m, ok, err := r.Tagged("a", "v")
		n, _ := strconv.ParseInt(string(m.Body), 10, 64)
		if !ok || err != nil || n < least {
			t.Errorf("got %d %v %v after %d", n, ok, err, least)
			return false
		}
		for was := shown.Load(); was < n && !shown.CompareAndSwap(was, n); was = shown.Load() {
		}
		return true
	})
	for n := int64(1); n <= 2000; n++ {
		move(ahead, n)
		if n%200 == 0 {
			if err := r.restore(ahead.stream()); err != nil {
				t.Fatal(err)
			}
			r.last = ahead.last
		} else {
			move(r, n)
		}
		applied.Store(n)
	}
	stop()
}

// TestHotBounded: what is held stays in bounds, and is counted right.
func TestHotBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("applies many entries")
	}
	r := sparse(t)
	const images, size = 60, 200 << 10
	for i := range images {
		m := imageOf(fmt.Sprint("repo", i%3), fmt.Sprint(i), []string{fmt.Sprint("v", i)})
		m.Body = bytes.Repeat([]byte{'x'}, size)
		r.must(command(0, m))
	}
	for range 2 {
		for i := range images {
			if m, ok, err := r.Tagged(fmt.Sprint("repo", i%3), fmt.Sprint("v", i)); !ok || err != nil || len(m.Body) != size {
				t.Fatalf("%d: %v %v", i, ok, err)
			}
			if r.readCache.size > readCacheBytes+size+readCacheOverhead {
				t.Fatalf("%d bytes are held", r.readCache.size)
			}
		}
	}
	if _, held, _ := r.readCache.get("repo2", "v59"); !held {
		t.Error("what was read last is not held")
	}
	for i := range 3 {
		r.must(command(0, imageOf(fmt.Sprint("repo", i), "new", nil)))
	}
	if len(r.readCache.repos) != 0 || r.readCache.size != 0 {
		t.Errorf("%d repositories and %d bytes are held after all were written to", len(r.readCache.repos), r.readCache.size)
	}
}

// TestCachedLinkFollowsWrites reads a link twice after each change, so that the next change meets a cached one.
func TestCachedLinkFollowsWrites(t *testing.T) {
	r, d := newReplica(t), digest.Digest(sha("blob"))
	for i, step := range []struct {
		op       any
		isUsable bool
	}{
		{pushed("a", "blob"), true},
		{lost("blob", 1000), false},
		{&wire.Lost{Digest: sha("blob"), Found: true}, true},
		{pushed("b", "blob"), true},
		{unlinked("a", "blob"), false},
		{pushed("a", "blob"), true},
	} {
		r.must(command(i, step.op))
		for range 2 {
			if _, ok, err := r.Blob("a", d); ok != step.isUsable || err != nil {
				t.Fatalf("step %d: found %v, error %v; want %v", i, ok, err, step.isUsable)
			}
		}
		if _, isCached, _ := r.readCache.get("a", string(d)); isCached != step.isUsable {
			t.Fatalf("step %d: cached %v, want %v", i, isCached, step.isUsable)
		}
	}
	if _, ok, err := r.Tagged("a", string(d)); ok || err != nil {
		t.Errorf("a cached link was taken for a tag: %v, %v", ok, err)
	}
	if err := r.restore(newReplica(t).stream()); err != nil {
		t.Fatal(err)
	}
	if _, ok, err := r.Blob("a", d); ok || err != nil {
		t.Errorf("after the restore of an empty snapshot: found %v, error %v", ok, err)
	}
}

func TestCachedRepositoryFollowsWrites(t *testing.T) {
	r := newReplica(t)
	for i, step := range []struct {
		op     any
		exists bool
	}{{pushed("b", "blob"), false}, {pushed("a", "blob"), true}, {unlinked("a", "blob"), false}} {
		r.must(command(i, step.op))
		for range 2 {
			if known, err := r.RepoKnown("a"); known != step.exists || err != nil {
				t.Fatalf("step %d: known %v, error %v; want %v", i, known, err, step.exists)
			}
		}
		if _, isCached, _ := r.readCache.get("a", repoExistsEntry); isCached != step.exists {
			t.Fatalf("step %d: cached %v, want %v", i, isCached, step.exists)
		}
	}
}

// TestCachedManifestFollowsWrites has a blob with the digest of the manifest, because one cache holds both.
func TestCachedManifestFollowsWrites(t *testing.T) {
	r, d := newReplica(t), digest.Digest(sha("image"))
	for i, step := range []struct {
		op     any
		exists bool
	}{
		{pushed("a", "image"), false},
		{imageOf("b", "image", nil), false},
		{imageOf("a", "image", nil), true},
		{&wire.Unmanifest{Repo: "a", Digest: sha("image")}, false},
		{imageOf("a", "image", nil), true},
	} {
		r.must(command(i, step.op))
		for range 2 {
			if _, ok, err := r.Blob("a", d); !ok || err != nil {
				t.Fatalf("step %d: found the blob: %v, error %v; want it", i, ok, err)
			}

			m, ok, err := r.Manifest("a", d)
			if ok != step.exists || err != nil || (ok && string(m.Body) != "image") {
				t.Fatalf("step %d: found %v with the body %q, error %v; want %v", i, ok, m.Body, err, step.exists)
			}
		}
		if _, isCached, _ := r.readCache.get("a", manifestEntryPrefix+string(d)); isCached != step.exists {
			t.Fatalf("step %d: cached %v, want %v", i, isCached, step.exists)
		}
	}
}
