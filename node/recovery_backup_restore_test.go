package node

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// cacheImage pulls the tag v of a new image with two blobs through node 0, and waits until that has stored them.
func (c *cluster) cacheImage(s *registrytest.Server, name string) digest.Digest {
	c.t.Helper()
	image := s.Image(name, "amd64", []int{1000}, "v").Digest
	c.await("the image to be cached", func() error {
		if err := c.pullMirrored(0, asNamed(s.Host, name), "v", image); err != nil {
			return err
		}
		sent := s.Counts().Sent
		if len(sent) != 2 {
			return fmt.Errorf("the upstream has sent %v", sent)
		}
		for d := range sent {
			if !c.nodes[0].disk.Has(d) {
				return fmt.Errorf("%s is not stored", d)
			}
		}
		return nil
	})
	return image
}

// TestBackupHoldsLastCopies: cached layers are in a backup exactly while their upstream cannot supply them.
// Only then do they stand in the way of a restore.
func TestBackupHoldsLastCopies(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from, to := newCluster(t, 1, steady), newCluster(t, 1, steady)
		s := from.outside(0, registrytest.DockerHub)
		name := s.Name("app")
		image := from.cacheImage(s, name)
		countBlobs := func() int { return bytes.Count(from.backup(0, "?blobs"), []byte(admin.BackupBlobsPrefix+"sha256/")) }
		if n := countBlobs(); n != 0 {
			t.Errorf("the upstream is online, and the backup has %d blobs", n)
		}
		from.operate(0, http.StatusOK, http.MethodPut, "upstreams/offline?host="+s.Host)
		if countBlobs() == 0 {
			t.Error("the upstream is offline, and the backup has no blobs")
		}
		from.operate(0, http.StatusOK, http.MethodDelete, "upstreams?host="+s.Host)
		archive := from.backup(0, "?blobs")
		from.operate(0, http.StatusForbidden, http.MethodPost, "restore", archive...)

		other := to.outside(0, registrytest.DockerHub)
		to.cacheImage(other, other.Name("other"))
		if restored, _ := to.restore(archive); restored.Blobs != 2 {
			t.Errorf("restored %+v", restored)
		}
		to.await("the restored image", func() error { return to.pullMirrored(0, asNamed(s.Host, name), "v", image) })
	})
}

func TestBackupWithoutBlobsDoesNotCountAsRecent(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		old := time.Now().AddDate(0, 0, -30)
		if err := os.WriteFile(c.nodes[0].dataDir.Path("last-backup"), []byte(old.Format(time.RFC3339)), 0o600); err != nil {
			t.Fatal(err)
		}
		archiver := c.nodes[0].openArchiver()
		for _, withBlobs := range []bool{false, true} {
			if err := archiver.Backup(t.Context(), io.Discard, withBlobs); err != nil || (archiver.LastTime() > old.Unix()) != withBlobs {
				t.Errorf("with blobs: %t: the last backup was at %d, %v", withBlobs, archiver.LastTime(), err)
			}
		}
	})
}

// TestRestoreWithTheOldSecret: the signing key is reported until a node has the old secret, and then no longer
// depends on it.
func TestRestoreWithTheOldSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from := newCluster(t, 1, func(cfg *Config) { cfg.Replicas = 2 })
		key, err := from.nodes[0].bundles.SigningKey(t.Context(), "", false)
		if err != nil {
			t.Fatal(err)
		}
		archive := from.backup(0, "")
		to := newCluster(t, 1)
		if _, warnings := to.restore(archive); !strings.Contains(warnings, "the key that signs bundles") || !strings.Contains(warnings, "copies is 2 in the backup") {
			t.Errorf("the warnings: %s", warnings)
		}
		to.await("the status to name the key", func() error {
			if status := to.operate(0, http.StatusOK, http.MethodGet, "status").body; !bytes.Contains(status, []byte("the key that signs bundles")) {
				return fmt.Errorf("%s", status)
			}
			return nil
		})

		file := filepath.Join(to.cfgs[0].Data, "mesh.secret")
		own, ownErr := os.ReadFile(file)
		old, err := os.ReadFile(filepath.Join(from.cfgs[0].Data, "mesh.secret"))
		if ownErr != nil || err != nil {
			t.Fatal(ownErr, err)
		}
		restartWith := func(secrets string) {
			to.nodes[0].Stop()
			if err := os.WriteFile(file, []byte(secrets), 0o600); err != nil {
				t.Fatal(err)
			}
			to.restart(0)
			to.await("a leader", func() error { return to.nodes[0].catalog.Sync(t.Context()) })
		}
		restartWith(string(own) + string(old))
		if _, warnings := to.restore(archive); strings.Contains(warnings, "secret") {
			t.Errorf("the warnings: %s", warnings)
		}
		restartWith(string(own))
		if got, err := to.nodes[0].bundles.SigningKey(t.Context(), "", false); err != nil || got.Key != key.Key {
			t.Errorf("the key is %+v, %v, want %+v", got, err, key)
		}
	})
}

func TestRestoreAdoptsTheSettingsThatTheMeshHasNotChosen(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from := newCluster(t, 1, steady, func(cfg *Config) { cfg.Replicas = 5 })
		from.operate(0, http.StatusOK, http.MethodPut, "policy", []byte("settings: {keepUntagged: 30d, keepDeleted: 7d, ignorePullsBy: [scanner]}")...)
		archive := from.backup(0, "?blobs")
		for chosen, want := range map[int]int{Defaults().Replicas: 5, 2: 2} {
			to := newCluster(t, 1, steady, func(cfg *Config) { cfg.Replicas = chosen })
			_, warnings := to.restore(archive)
			got := to.nodes[0].catalog.Cluster()
			if got.Replicas != want || got.UntaggedAfter != 30*24*time.Hour || strings.Contains(warnings, "copies is 5") != (want != 5) {
				t.Errorf("a mesh with %d copies has %+v, and warns %q", chosen, got, warnings)
			}
			if document := to.getDocument("?all"); !strings.Contains(document, "7d") || !strings.Contains(document, "scanner") {
				t.Errorf("the settings are %s", document)
			}
		}
	})
}
