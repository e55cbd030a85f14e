package metadata

import (
	"bytes"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestFollowerPassesATakeOverToTheLeader(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		old := newSettledMesh(t, 1, 1).leader()
		must(t, old.link("r", "blob"))
		m := newOtherMesh(t, 3, 3)
		n := m.follower()
		bucket := BucketTakeOver{SettingKey: BucketSettingPrefix + "id", Setting: []byte("url")}
		must(t, n.TakeOverBucket(t.Context(), bytes.NewReader(backup(t, old)), time.Now(), bucket))
		if isSaved, err := n.IsInBucket(digest.FromString("blob")); !isSaved {
			t.Errorf("the blob has no mark: %v", err)
		}
		must(t, n.RecordBucketSave(t.Context(), BucketSave{ID: "save", BeginsIn: bucket.SettingKey}))
		m.sameState()
	})
}
