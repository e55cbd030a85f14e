package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// pushes makes the entries of n images of eight blobs and a manifest of 1.5
// KB, which make a mesh that has been in use: digests are random.
func pushes(b *testing.B, n int) []Entry {
	logs := make([]Entry, n)
	body := bytes.Repeat([]byte("x"), 1500)
	for i := range logs {
		name := fmt.Sprint("image", i)
		m := imageOf(fmt.Sprint("library/repo", i%100), name, []string{fmt.Sprint("v", i)})
		m.Body, m.Size = body, int64(len(body))
		for j := range 8 {
			m.Blobs = append(m.Blobs, sha(fmt.Sprint(name, j)))
		}
		c := command(0, m)
		c.RequestId, c.Actor = fmt.Sprintf("%032d", i), "robot-ci"
		c.Now += int64(i) * 1e7
		logs[i] = entry(b, uint64(i)+2, c)
	}
	return logs
}

// sparse is a state in which manifests need no links.
func sparse(t testing.TB) *replica {
	r := newReplica(t)
	r.must(command(0, founded(joined("1", "n", "k"), true)))
	return r
}

func BenchmarkApplyBatch(b *testing.B) {
	for _, batch := range []int{1, 16, 64} {
		b.Run(fmt.Sprint(batch), func(b *testing.B) {
			r := sparse(b)
			logs := pushes(b, b.N)
			b.ReportAllocs()
			b.ResetTimer()
			for len(logs) > 0 {
				n := min(batch, len(logs))
				r.ApplyBatch(logs[:n])
				logs = logs[n:]
			}
		})
	}
}

// BenchmarkHistory measures a push without the history, and with it: in a mesh
// whose history is full, so that each push drops what another made.
func BenchmarkHistory(b *testing.B) {
	for _, level := range []uint32{LevelHistory - 1, LevelHistory} {
		b.Run(fmt.Sprint("level", level), func(b *testing.B) {
			r := newReplica(b)
			m := founded(joined("1", "n", "k"), true)
			m.Level = level
			r.must(command(0, m))
			if level >= LevelHistory {
				fillHistory(b, r, 0, maxHistory)
			}
			logs := pushes(b, b.N)
			b.ReportAllocs()
			b.ResetTimer()
			for len(logs) > 0 {
				n := min(16, len(logs))
				r.ApplyBatch(logs[:n])
				logs = logs[n:]
			}
		})
	}
}

// BenchmarkLink is the command that each pushed blob costs.
func BenchmarkLink(b *testing.B) {
	r := sparse(b)
	logs := make([]Entry, b.N)
	for i := range logs {
		logs[i] = entry(b, uint64(i)+2, command(0, &wire.Link{Repo: "library/repo", Digest: sha(fmt.Sprint(i)), Size: 1}))
	}
	b.ReportAllocs()
	b.ResetTimer()
	for _, l := range logs {
		r.ApplyBatch([]Entry{l})
	}
}

// BenchmarkRestore measures how a follower restores a stream of 10,000 images, and
// what it costs to make one.
func BenchmarkRestore(b *testing.B) {
	r := sparse(b)
	for logs := pushes(b, 10_000); len(logs) > 0; logs = logs[min(64, len(logs)):] {
		r.ApplyBatch(logs[:min(64, len(logs))])
	}
	stream := r.stream()
	b.Run("make", func(b *testing.B) {
		b.SetBytes(int64(len(stream)))
		for range b.N {
			r.stream()
		}
	})
	b.Run("restore", func(b *testing.B) {
		b.SetBytes(int64(len(stream)))
		b.ReportAllocs()
		for range b.N {
			if err := r.restore(stream); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("checkpoint", func(b *testing.B) {
		dir := b.TempDir()
		for i := range b.N {
			if err := r.MakeCheckpoint(filepath.Join(dir, fmt.Sprint(i)), 0); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// BenchmarkRead measures the reads of the state for a pull by tag, and for a pull by digest.
func BenchmarkRead(b *testing.B) {
	const images = 20_000
	r := sparse(b)
	logs := pushes(b, images)
	for len(logs) > 0 {
		n := min(64, len(logs))
		r.ApplyBatch(logs[:n])
		logs = logs[n:]
	}
	if err := r.db.Flush(); err != nil {
		b.Fatal(err)
	}
	lookup := func(b *testing.B, i int) {
		repo := fmt.Sprint("library/repo", i%100)
		if m, ok, err := r.Tagged(repo, fmt.Sprint("v", i)); !ok || err != nil || len(m.Body) != 1500 {
			b.Fatal(ok, err)
		}
	}
	b.Run("tag/hot", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			lookup(b, 77)
		}
	})
	b.Run("tag/any", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			lookup(b, rand.IntN(images))
		}
	})
	d := digest.FromString("image77")
	b.Run("digest/hot", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			if _, ok, err := r.Manifest("library/repo77", d); !ok || err != nil {
				b.Fatal(ok, err)
			}
		}
	})
	b.Run("digest/missing", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			if _, ok, err := r.Manifest("library/repo78", d); ok || err != nil {
				b.Fatal(ok, err)
			}
		}
	})
	b.Run("repositories", func(b *testing.B) {
		b.ReportAllocs()
		for range b.N {
			if items, more, err := r.Repositories(b.Context(), Page{N: -1}, nil); len(items) != 100 || more || err != nil {
				b.Fatal(len(items), err)
			}
		}
	})
}

// BenchmarkHomes measures the cost of pins for each blob of a pass, in a mesh of 20,000
// images: of a repository that no pin is about, of one of which all is pinned,
// and of one of which a tag is.
func BenchmarkHomes(b *testing.B) {
	const images, page = 20_000, 1000
	r := sparse(b)
	for logs := pushes(b, images); len(logs) > 0; logs = logs[min(64, len(logs)):] {
		r.ApplyBatch(logs[:min(64, len(logs))])
	}
	var ds []digest.Digest
	for i := range page {
		ds = append(ds, digest.FromString(fmt.Sprintf("image%d%d", i*images/page, i%8)))
	}
	for _, row := range []struct {
		name string
		look Look
	}{{"elsewhere", Elsewhere}, {"whole", Enough}, {"tags", Further}} {
		b.Run(row.name, func(b *testing.B) {
			b.ReportAllocs()
			for n := 0; n < b.N; n += page {
				found := 0
				if err := r.Homes(ds, func(int, string, string) Look { found++; return row.look }); err != nil || found < page {
					b.Fatal(found, err)
				}
			}
		})
	}
}

// BenchmarkLists measures the listings of a mesh that has 100,000 tags in 1,000
// repositories, and a full history.
func BenchmarkLists(b *testing.B) {
	const repos, each = 1000, 100
	r := newReplica(b)
	m := founded(joined("1", "n", "k"), true)
	m.Level = LevelHistory
	r.must(command(0, m))
	var logs []Entry
	for i := range repos * each {
		c := command(0, imageOf(fmt.Sprintf("team%d/app%d", i%10, i%repos), fmt.Sprint("image", i), []string{fmt.Sprint("v", i/repos)}))
		c.Actor = "robot-ci"
		c.Now += int64(i) * 1e7
		logs = append(logs, entry(b, uint64(i)+2, c))
		if len(logs) == 1000 {
			r.ApplyBatch(logs)
			logs = logs[:0]
		}
	}
	must(b, r.db.Flush())
	b.Run("summaries", func(b *testing.B) {
		for range b.N {
			if all, more, err := r.Summaries(b.Context(), Page{N: repos}, nil); len(all) != repos || all[0].Tags != each || more || err != nil {
				b.Fatal(len(all), more, err)
			}
		}
	})
	b.Run("tags", func(b *testing.B) {
		for range b.N {
			if all, more, err := r.TagDetails("team7/app77", Page{N: -1}); len(all) != each || more || err != nil {
				b.Fatal(len(all), more, err)
			}
		}
	})
	b.Run("history", func(b *testing.B) {
		for range b.N { // of one repository among all
			if all, _, err := r.History(b.Context(), 0, 1000, func(repo string, _ []string) bool { return repo == "team7/app77" }); len(all) != maxHistory/repos || err != nil {
				b.Fatal(len(all), err)
			}
		}
	})
}
