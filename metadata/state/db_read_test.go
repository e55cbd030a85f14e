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

// failEachReadOfRule is failEachRead for the rule of cmd, on a copy of r.
func (f *flakyDB) failEachReadOfRule(t *testing.T, r *replica, what string, cmd *wire.Command) (failures int) {
	t.Helper()
	f.copyFrom(t, r)
	return f.failEachRead(t, fmt.Sprintf("%s: %.200v", what, cmd), func() (string, error) {
		trial := r.beginTx(f.DB)
		defer trial.batch.Close()

		outcome, err := trial.applyOnce(Entry{Index: r.last + 1, Term: 1}, cmd)
		return fmt.Sprint(outcome, " ", string(trial.batch.Repr())), err
	})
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
			failures += flaky.failEachReadOfRule(t, r, story.name, cmd)
			r.do(cmd)
		}
	}
	if failures < 1000 {
		t.Errorf("only %d reads have failed, want over 1000: the database no longer reads each record from its disk", failures)
	}
}

// In these cases, which the stories lack, no later read would make up for one that has failed.
func TestRuleNeverDecidesOnAFailedReadOfItsOnlyEvidence(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(
		founderOfLevel(FeatureLevel), pushed("a", "x"), pushed("b", "x"), imageOf("a", "child", nil, "x"), unlinked("a", "x"),
		parent("a", "index", nil, "child"), referring(imageOf("a", "signature", nil), "index", "application/signature"),
		imageOf("a", "tagged", []string{"v1"}), &wire.Expire{Fence: minute(50)},
	)
	must(t, r.db.Set(untaggedKey("a", rawDigestOf("tagged")), encodeTime(epoch), nil))

	deletion := func(manifests ...string) *wire.Command {
		return command(0, &wire.Deletion{Repos: []*wire.RepoDeletion{{Repo: "a", Manifests: digestsOf(manifests...)}}})
	}
	promotion := func(manifest string) *wire.Command {
		return command(20, &wire.Promote{From: "a", To: "b", Manifests: []*wire.PromotedManifest{{Digest: sha(manifest)}}})
	}
	late := imageOf("a", "late", nil)
	late.NamedBy = minute(50)

	flaky := openFlakyDB(t)
	for name, cmd := range map[string]*wire.Command{
		"an untagged manifest":            deletion("signature"),
		"a child, and then another":       deletion("child", "signature"),
		"a tag despite the index":         command(0, &wire.Expire{UntaggedBefore: minute(100), Manifests: namesOf("a", "tagged")}),
		"a deadline behind the fence":     command(0, late),
		"a referrer":                      promotion("signature"),
		"a blob that only the target has": promotion("child"),
	} {
		if flaky.failEachReadOfRule(t, r, name, cmd) == 0 {
			t.Errorf("%s: no read has failed, want at least one", name)
		}
	}
}

func TestPageIsNeverDeletedOnAFailedReadOfItsImage(t *testing.T) {
	r := newLongStack(t, 1)
	storeStack(t, r, slices.Concat(listStackMoves("0", 1, 1), listStackMoves("gone", 2, 101)))
	flaky := openFlakyDB(t)
	flaky.copyFrom(t, r)

	flaky.failEachRead(t, "trimming the pages", func() (string, error) {
		trial := r.beginTx(flaky.DB)
		defer trial.batch.Close()

		err := trial.trimStackPages("a", "stable", maxStackPages)
		return string(trial.batch.Repr()), err
	})
}

func TestSizeOfABlobIsNotLookedUpFurtherAfterAFailedRead(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(pushed("a", "x"))
	flaky := openFlakyDB(t)
	flaky.copyFrom(t, r)
	trial := r.beginTx(flaky.DB)
	defer trial.batch.Close()

	flaky.readsToFailure.Store(1)
	_, _, err := trial.knownBlobSize(rawDigestOf("x"), "a", "")

	if !errors.Is(err, errorfs.ErrInjected) {
		t.Errorf("when the first read fails, the lookup gives %v, want %v", err, errorfs.ErrInjected)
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
	tagged := rawDigestOf("tagged")
	tagDeletion := &wire.Deletion{Repos: []*wire.RepoDeletion{{Repo: "a", Tags: []*wire.TagState{{Tag: "v", Digest: sha("tagged"), Set: minute(7)}}}}}
	attachments := []*wire.Name{{Repo: "a", Digest: sha("index"), AttachmentTags: []string{"v"}}}
	attachmentExpiry := &wire.Expire{UntaggedBefore: minute(100), Manifests: attachments, Settings: &wire.SettingsMark{}}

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
		{deletedKey("a", kindManifest, m), dropped("a", "m")},
		{repoKey("a", kindManifestTag, string(tagged), "w"), tagDeletion},
		{untaggedKey("a", tagged), attachmentExpiry},
		{tagStackKey("a", "stable"), prepending(tagStack{{}})},
		{untaggedKey("a", rawDigestOf("child")), dropped("a", "index")},
	} {
		r.wipe()
		r.applyInTurn(
			founderOfLevel(FeatureLevel), pushed("a", "x"), pushed("a", "y"), imageOf("a", "m", nil),
			imageOf("a", "deleted", []string{"deleted"}), dropped("a", "deleted"), undoableUnlink("a", "y"),
			imageOf("a", "tagged", []string{"v", "w"}), parent("a", "index", nil, "child"),
		)
		must(t, r.db.Set(row.key, []byte{0xff}, nil))

		// Neither the audit entry nor a new level, which are written after the rule, may replace its error.
		trial := r.beginTx(r.db)
		trial.membersChanged = true
		if _, err := trial.execute(withAudit(row.op, &wire.AuditEntry{Operation: "test"})); err == nil {
			t.Errorf("%T succeeds although the record %q is malformed, want an error", row.op, row.key)
		}
		must(t, trial.batch.Close())
	}
}

// The first fields of these records can be read, so that only the error tells them from whole ones.
func TestRecordThatIsMalformedAtItsEndIsAnError(t *testing.T) {
	r := newReplica(t)
	m := rawDigestOf("m")
	manifestKey := repoKey("a", kindManifest, string(m))
	deletedManifestKey := deletedKey("a", kindManifest, string(m))

	refs := manifestRefs{subject: rawDigestOf("absent")}.encode()
	whole := manifestRecord{refs: refs}.encode()
	truncated := whole[:len(whole)-1]
	withBadReference := manifestRecord{refs: append(refs, 0xff)}.encode()

	checkExpiry := func() error {
		_, _, err := isManifestExpired(r.db, "a", m, epoch, minute(100))
		return err
	}
	checkRetention := func() error {
		check := retentionCheck{r: r.db, repo: "a", cutoff: minute(100), budget: maxRetentionChecks}
		_, err := check.isStale(m)
		return err
	}
	listWanted := func() error {
		_, err := r.Wanted("", 10)
		return err
	}
	execute := func(cmd *wire.Command) func() error {
		return func() error {
			trial := r.beginTx(r.db)
			defer trial.batch.Close()
			_, err := trial.execute(cmd)
			return err
		}
	}
	undelete := execute(command(0, &wire.Undelete{Repo: "a", Manifests: digestsOf("m")}))
	relink := execute(command(0, &wire.Undelete{Repo: "a", Manifests: digestsOf("m"), OnlyLinks: true}))
	promote := execute(command(0, &wire.Promote{From: "a", To: "b", Manifests: []*wire.PromotedManifest{{Digest: sha("m")}}}))

	for name, row := range map[string]struct {
		key, value []byte
		read       func() error
	}{
		"expiry of a truncated manifest":      {manifestKey, truncated, checkExpiry},
		"expiry with a bad reference":         {manifestKey, withBadReference, checkExpiry},
		"retention with a bad reference":      {manifestKey, withBadReference, checkRetention},
		"promotion with a bad reference":      {manifestKey, withBadReference, promote},
		"retention without a time":            {untaggedKey("a", m), nil, checkRetention},
		"a link without a time beside a body": {repoKey("a", kindLink, string(m)), []byte{1}, listWanted},
		"a body without a time":               {bodyBlobKey(m, "a"), []byte{1}, listWanted},
		"undeletion with a trailing byte":     {deletedManifestKey, append(deletedManifest{manifest: whole}.encode(), 1), relink},
		"undeletion of a truncated manifest":  {deletedManifestKey, deletedManifest{manifest: truncated}.encode(), undelete},
	} {
		r.wipe()
		r.applyInTurn(founderOfLevel(FeatureLevel), pushed("a", "m"), placed(imageOf("a", "m", nil)))
		must(t, r.db.Set(row.key, row.value, nil))

		if err := row.read(); !errors.Is(err, ErrRecord) {
			t.Errorf("%s gives %v, want %v", name, err, ErrRecord)
		}
	}
}
