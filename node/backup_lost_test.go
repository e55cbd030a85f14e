package node

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestBackupAgreesWithStatusOnLostBlobs: after a restore without blobs, status reports them as lost
// before the metadata does. A backup is complete without them.
func TestBackupAgreesWithStatusOnLostBlobs(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from, to := newCluster(t, 1), newCluster(t, 1)
		from.push(0, "app", "v1", newImage(1000))
		var archive bytes.Buffer
		if err := from.nodes[0].archiver.Backup(t.Context(), &archive, false); err != nil {
			t.Fatal(err)
		}
		to.operate(0, http.StatusOK, http.MethodPost, "restore", archive.Bytes()...)
		to.await("status to report the loss", func() error {
			if c := to.nodes[0].Status(t.Context()).Copies; c.Lost != 2 {
				return fmt.Errorf("%+v", c)
			}
			return nil
		})
		archive.Reset()
		if err := to.nodes[0].archiver.BackupBestEffort(t.Context(), &archive, true, false, strings.NewReader("")); err != nil {
			t.Fatal(err)
		}
		if got := archive.String(); !strings.Contains(got, `{"lost":2}`) || strings.Contains(got, admin.BackupIncompleteEntry) {
			t.Error("the backup is incomplete, or does not report the lost blobs")
		}
	})
}
