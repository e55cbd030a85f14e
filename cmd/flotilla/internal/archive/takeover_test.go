package archive

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestSnapshotNamesThoseOfAClone(t *testing.T) {
	runBucketMesh(t, "until they are adopted", func(t *testing.T, m *bucketMesh) {
		wantUnknown := func(want ...string) {
			t.Helper()
			newest := must(OpenSnapshot(t.Context(), openBucket("a", m.servers[oldServer].send), ""))
			if got := must(newest.ListUnknownOthers(t.Context())); !slices.Equal(got, want) {
				t.Errorf("the unknown snapshots are %v, want %v", got, want)
			}
		}
		m.mustSave()
		wantUnknown()

		m.addObject("snapshots/19990101T000000Z/" + infoFile)
		m.mustSave()
		wantUnknown("19990101T000000Z")

		m.mustSave(func(o *SaveOptions) { o.AdoptSnapshots = true })
		wantUnknown()
	})
}

func TestTakeOverKeepsTheKnownFaults(t *testing.T) {
	runBucketMesh(t, "of the last save", func(t *testing.T, old *bucketMesh) {
		old.evict("one")
		old.damageUntilWritten("one", endBodyInTheMiddle)
		_, err := old.save(withVerify)
		wantError(t, err, "neither read nor replaced")
		bucket := must(old.BucketStatus(t.Context())).Bucket

		m := startBucketMesh(t, "new", old.servers)
		m.damageUntilWritten("one", endBodyInTheMiddle)
		status := must(m.BucketStatus(t.Context()))
		store := m.openStore(bucket, time.Second)
		m.check(must(TakeDirectory(t.Context(), store, status.Mesh)).Unlock(t.Context()))
		var archive bytes.Buffer
		m.check(must(OpenSnapshot(t.Context(), store, "")).WriteTakeOver(t.Context(), &archive, bucket, status.FeatureLevel))
		must(m.Restore(t.Context(), &archive))
		m.wantProblem(admin.ShortDigest(digestOf("one")))
	})
}
