package node

import (
	"archive/tar"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestBackupWithoutLeader: a node that owns no blobs backs up the mesh without caching any. When
// the only voter and owner is gone, it backs up what it has, and reports the rest.
func TestBackupWithoutLeader(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Replicas = 1 })
		n := c.add(func(cfg *Config) { cfg.Weight, cfg.NoVote = 0, true })
		cached, remote := newImage(1000), newImage(1000)
		c.push(0, "cached", "v1", cached)
		c.push(0, "remote", "v1", remote)
		c.pull(1, "cached", "v1", cached)
		c.await("the pulled blobs to be stored", func() error {
			for d := range cached.blobs {
				if !n.disk.Has(d) {
					return errors.New("not yet")
				}
			}
			return nil
		})
		beforeOutage := time.Now()
		whole := c.backup(1, "?blobs")
		for d, content := range remote.blobs {
			if !bytes.Contains(whole, content) || n.disk.Has(d) {
				t.Errorf("%s: in the backup: %t, in the cache: %t", d, bytes.Contains(whole, content), n.disk.Has(d))
			}
		}

		c.nodes[0].Stop()
		c.operate(1, http.StatusServiceUnavailable, http.MethodPost, "backup") // released clients would not show the warning
		partial := c.backup(1, "?blobs&best-effort")
		var report admin.BackupReport
		for entries := tar.NewReader(bytes.NewReader(partial)); ; {
			header, err := entries.Next()
			if err == io.EOF {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			if header.Name == admin.BackupReportEntry {
				if err := json.NewDecoder(entries).Decode(&report); err != nil {
					t.Fatal(err)
				}
			}
		}
		if !report.Stale || report.CurrentAsOf.Before(beforeOutage) || report.MissingTotal != len(remote.blobs) {
			t.Errorf("report: %+v", report)
		}
		for _, m := range report.Missing {
			if remote.blobs[m.Digest] == nil || m.Repository != "remote" {
				t.Errorf("reported as missing: %+v", m)
			}
		}

		to := newCluster(t, 1)
		to.operate(0, http.StatusBadRequest, http.MethodPost, "restore", partial...)
		to.operate(0, http.StatusOK, http.MethodPost, "restore?best-effort", partial...)
		to.pull(0, "cached", "v1", cached)
	})
}

// TestBackupWithoutLeaderNeedsSecret: a node without a leader cannot tell whether an administrator
// has been removed.
func TestBackupWithoutLeaderNeedsSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const path = "/flotilla/v1/backup?best-effort"
		c := newCluster(t, 1, func(cfg *Config) { cfg.Replicas = 1 })
		login := "Basic " + base64.StdEncoding.EncodeToString([]byte("ann:"+c.accounts()))
		c.add(func(cfg *Config) { cfg.Weight, cfg.NoVote = 0, true })
		c.do(1, http.StatusOK, http.MethodPost, path, nil, "Authorization", login)

		c.nodes[0].Stop()
		refusal := c.do(1, http.StatusServiceUnavailable, http.MethodPost, path, nil, "Authorization", login)
		if !bytes.Contains(refusal.body, []byte("secret, not an account")) {
			t.Errorf("the refusal: %s", refusal.body)
		}
		c.backup(1, "?best-effort")
	})
}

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
		to.operate(0, http.StatusOK, http.MethodPost, "restore?best-effort", archive.Bytes()...)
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
