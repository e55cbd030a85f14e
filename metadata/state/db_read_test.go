package state

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// flakyDB is a database without a cache, in which every record needs a read of its own, and one read can fail.
type flakyDB struct {
	*pebble.DB
	readsToFailure atomic.Int64 // the read that takes it to 0 fails
}

func openFlakyDB(t *testing.T) *flakyDB {
	f := new(flakyDB)
	inject := func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt && f.readsToFailure.Add(-1) == 0 {
			return errorfs.ErrInjected
		}
		return nil
	}

	options := &pebble.Options{
		FS:                          errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(inject)),
		CacheSize:                   1,
		DisableAutomaticCompactions: true,
		DisableTableStats:           true,
		DisableWAL:                  true,
		Logger:                      pebbleLogger{log: slog.New(slog.DiscardHandler)},
	}
	options.Levels[0].BlockSize = 1
	options.Levels[0].IndexBlockSize = 1 << 20
	options.Levels[0].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression }

	var err error
	f.DB, err = pebble.Open("", options)
	must(t, err)
	t.Cleanup(func() { must(t, f.Close()) })
	return f
}

// copyFrom replaces all records by those of r, in one table.
func (f *flakyDB) copyFrom(t *testing.T, r *replica) {
	must(t, f.DeleteRange([]byte{0}, []byte{0xff}, pebble.NoSync))
	must(t, scanPrefix(r.db, nil, func(key, value []byte) (bool, error) { return true, f.Set(key, value, pebble.NoSync) }))
	must(t, f.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
}

// failEachRead calls run once for each of its reads, which fails. Every call must return an error or the right result.
func (f *flakyDB) failEachRead(t *testing.T, what string, run func() (result string, err error)) (failures int) {
	t.Helper()
	want, err := run()
	must(t, err)

	for read := int64(1); ; read++ {
		f.readsToFailure.Store(read)
		got, err := run()
		if f.readsToFailure.Swap(0) > 0 {
			return failures
		}

		if err == nil && got != want {
			t.Errorf("%s: when read %d fails, the result is %.300q, want an error or %.300q", what, read, got, want)
			return failures
		}
		if errors.Is(err, errorfs.ErrInjected) {
			failures++
		}
	}
}

// A replica that took a failed read for a missing record would go on with another state than the others.
func TestRuleNeverDecidesOnAFailedRead(t *testing.T) {
	r := newReplica(t)
	flaky := openFlakyDB(t)
	isLarge := func(e levelEntry) bool { return len(e.Command) > 4<<10 }

	failures := 0
	for _, story := range listLevelStories() {
		log, _ := story.logAt(t, FeatureLevel)

		// A large entry has thousands of reads, and leaves a large state.
		if i := slices.IndexFunc(log.Entries, isLarge); i >= 0 {
			log.Entries = log.Entries[:i]
		}

		r.wipe()
		for _, e := range log.Entries {
			if e.Command == nil {
				must(t, r.db.Set(e.Key, e.Value, nil))
				continue
			}

			// Without a request ID, a trial leaves no receipt in memory.
			cmd := decodeLevelEntry(t, e)
			cmd.RequestId = ""
			flaky.copyFrom(t, r)
			failures += flaky.failEachRead(t, fmt.Sprintf("%s: %.200v", story.name, cmd), func() (string, error) {
				trial := r.beginTx(flaky.DB)
				defer trial.batch.Close()

				outcome, err := trial.applyOnce(Entry{Index: r.last + 1, Term: 1}, cmd)
				return fmt.Sprint(outcome, " ", string(trial.batch.Repr())), err
			})
			r.do(cmd)
		}
	}
	if failures < 1000 {
		t.Errorf("only %d reads have failed, want over 1000: the database no longer reads each record from its disk", failures)
	}
}

// Blobs and images are deleted on the word of these queries.
func TestQueryNeverAnswersFromAFailedRead(t *testing.T) {
	r := newReplica(t)
	index := imageOf("a", "index", nil)
	index.Children = digestsOf("child")
	signature := imageOf("a", "signature", nil)
	signature.Subject = sha("child")
	r.applyInTurn(
		founderOfLevel(FeatureLevel), pushed("a", "x"), pushed("a", "y"), pushed("b", "lost"), lost("lost", 100),
		&wire.Member{Id: "gone", Removed: true}, imageOf("a", "tagged", []string{"v1"}, "y"),
		signature, placed(imageOf("a", "child", nil, "x")), index, pushed("b", "a minute later"),
	)

	var digests []digest.Digest
	for _, d := range digestsOf("x", "y", "lost", "child", "index", "unknown") {
		digests = append(digests, digest.Digest(d))
	}
	isStale := func(name string, keep time.Duration) func() (string, error) {
		return func() (string, error) { return describe(r.IsStaleAfter("a", digest.FromString(name), keep)) }
	}
	queries := map[string]func() (string, error){
		"Wanted":        func() (string, error) { return describe(r.Wanted("", 100)) },
		"WantedUnsized": func() (string, error) { return describe(r.WantedUnsized("", 100)) },
		"BlobUses":      func() (string, error) { return describe(r.BlobUses(digests)) },
		"Referenced":    func() (string, error) { return describe(r.Referenced(digests)) },
		"Linking":       func() (string, error) { return describe(r.Linking(digests[0], Page{N: 100})) },
		"ManifestsOf":   func() (string, error) { return describe(r.ManifestsOf(t.Context(), "a")) },
		"TagsOn":        func() (string, error) { return describe(r.TagsOn("a", digest.FromString("tagged"))) },
		"NamedBy":       func() (string, error) { return describe(r.NamedBy("a", digest.FromString("child"))) },
		"WasRemoved":    func() (string, error) { return describe(r.WasRemoved("gone")) },

		"a stale signature":                       isStale("signature", time.Second),
		"a signature of the child of a new index": isStale("signature", time.Minute+time.Second),
	}

	flaky := openFlakyDB(t)
	flaky.copyFrom(t, r)
	useDB := func(db *pebble.DB) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.db = db
	}
	defer useDB(r.db)
	useDB(flaky.DB)

	for name, query := range queries {
		if flaky.failEachRead(t, name, query) == 0 {
			t.Errorf("%s: no read has failed, want at least one", name)
		}
	}
}

func describe[T any](result T, err error) (string, error) { return fmt.Sprintf("%+v", result), err }

// Checksums protect the disk, so only a bug could store such a record. It must then stop the rule that reads it.
func TestRuleNeverDecidesOnAMalformedRecord(t *testing.T) {
	m := string(rawDigestOf("m"))
	x := string(rawDigestOf("x"))
	deletedTag := deletedKey("a", kindTag, "deleted")
	deletedBlob := deletedKey("a", kindLink, string(rawDigestOf("y")))
	deletedManifest := deletedKey("a", kindManifest, string(rawDigestOf("deleted")))
	expiry := &wire.Expire{LinksBefore: minute(100), Links: namesOf("a", "x"), UntaggedBefore: minute(100), Manifests: namesOf("a", "m")}
	pull := &wire.Pulls{Pulls: []*wire.Pull{{Repo: "a", Digest: sha("m"), At: minute(1)}}}

	r := newReplica(t)
	for _, row := range []struct {
		key []byte
		op  any
	}{
		{repoKey("a", kindLink, x), expiry},
		{untaggedKey("a", rawDigest(m)), expiry},
		{repoKey("a", kindManifest, m), expiry},
		{useKey("a", rawDigest(m)), pull},
		{deletedTag, forgetting(&wire.DeletedName{Repo: "a", Tag: "deleted"})},
		{deletedBlob, forgetting(&wire.DeletedName{Repo: "a", Blob: sha("y")})},
		{deletedManifest, forgetting(&wire.DeletedName{Repo: "a", Digest: sha("deleted")})},
		{deletedBlob, &wire.Undelete{Repo: "a", Blobs: digestsOf("y")}},
		{deletedManifest, &wire.Undelete{Repo: "a", Manifests: digestsOf("deleted")}},
	} {
		r.wipe()
		r.applyInTurn(
			founderOfLevel(FeatureLevel), pushed("a", "x"), pushed("a", "y"), imageOf("a", "m", nil),
			imageOf("a", "deleted", []string{"deleted"}), dropped("a", "deleted"), undoableUnlink("a", "y"),
		)
		must(t, r.db.Set(row.key, []byte{0xff}, nil))

		trial := r.beginTx(r.db)
		if _, err := trial.execute(command(0, row.op)); err == nil {
			t.Errorf("%T succeeds although the record %q is malformed, want an error", row.op, row.key)
		}
		must(t, trial.batch.Close())
	}
}
