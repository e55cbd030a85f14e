package node

import (
	"archive/tar"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

// repositories lists what node i serves.
func (c *cluster) repositories(i int) (names []string) {
	c.t.Helper()
	var list struct{ Repositories []string }
	if err := json.Unmarshal(c.do(i, http.StatusOK, http.MethodGet, "/v2/_catalog", nil).body, &list); err != nil {
		c.t.Fatal(err)
	}
	return list.Repositories
}

// TestBackupRestore takes all of a mesh into another one, through nodes that
// need not lead: every tag and byte is there at every node, and the mesh is
// itself. Damaged archives change nothing.
func TestBackupRestore(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from := newCluster(t, 3, func(cfg *Config) { cfg.Replicas = 2 })
		images := from.pushMany(5, 30<<10, 0, 1, 2)
		large := newImage(100)
		pad := strings.Repeat("x", 600<<10) // does not fit into an entry
		large.manifest = []byte(strings.Replace(string(large.manifest), `"layers"`, `"annotations":{"pad":"`+pad+`"},"layers"`, 1))
		large.digest = digest.FromBytes(large.manifest)
		images["large"] = large
		from.push(1, "large", "v1", large)
		from.push(2, "app0", "moved", images["app1"])
		from.push(2, "app0", "moved", images["app0"])
		follower := from.others(from.leader(0, 1, 2))[0]
		archive := from.backup(follower, "?blobs")

		to := newCluster(t, 3)
		id := to.nodes[0].clusterID()
		follower = to.others(to.leader(0, 1, 2))[0]
		flipped := bytes.Clone(archive)
		flipped[len(flipped)-1024-700] ^= 1
		for _, row := range []struct {
			name    string
			archive []byte
		}{
			{"nothing", nil},
			{"no archive", bytes.Repeat([]byte("no archive"), 1000)},
			{"blobs are cut off", archive[:len(archive)/4]},
			{"the metadata is cut off", archive[:len(archive)-1024-1024]},
			{"a byte of the metadata is another", flipped},
		} {
			simnet.RunRow(t, row.name, func(t *testing.T) {
				a, err := to.try(follower, http.MethodPost, "/flotilla/v1/restore", row.archive, "Authorization", "Bearer "+to.token(time.Now()))
				if err != nil || a.status/100 != 4 || len(a.body) == 0 {
					t.Errorf("%d %s, %v, want a refusal", a.status, a.body, err)
				}
				for i := range to.nodes {
					if names := to.repositories(i); len(names) > 0 {
						t.Errorf("node %d has %v", i, names)
					}
				}
				to.awaitVoters(3)
			})
		}

		var held admin.Restored
		if err := json.Unmarshal(to.operate(follower, http.StatusOK, http.MethodPost, "restore", archive...).body, &held); err != nil {
			t.Fatal(err)
		}
		if want := 2*len(images) + 1; held.Blobs != want {
			t.Errorf("%d blobs restored, want %d", held.Blobs, want)
		}
		whole := func() {
			t.Helper()
			to.pullMany(images, 0, 1, 2)
			for i, n := range to.nodes {
				to.pull(i, "app0", "moved", images["app0"])
				if got, want := to.repositories(i), from.repositories(i); !slices.Equal(got, want) {
					t.Errorf("node %d has %v, want %v", i, got, want)
				}
				if n.clusterID() != id || len(n.catalog.Members()) != 3 {
					t.Errorf("node %d is of mesh %s with %d members", i, n.clusterID(), len(n.catalog.Members()))
				}
			}
		}
		whole()
		to.operate(0, http.StatusForbidden, http.MethodPost, "restore", archive...)
		to.awaitVoters(3)
		for i := range to.nodes {
			to.nodes[i].Stop()
			to.restart(i)
		}
		to.awaitVoters(3)
		to.push(0, "new", "v1", images["app0"])
		images["new"] = images["app0"]
		from.push(0, "new", "v1", images["app0"])
		whole()
	})
}

// TestMetadataAlone restores names without bytes: they are unknown until they
// are pushed again, and then all is well.
func TestMetadataAlone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from := newCluster(t, 1)
		images := from.pushMany(3, 1000, 0)
		archive := from.backup(0, "?blobs=false")
		to := newCluster(t, 1)
		to.operate(0, http.StatusBadRequest, http.MethodPost, "restore", archive...)
		to.operate(0, http.StatusOK, http.MethodPost, "restore?best-effort", archive...)
		to.add()
		for repo, img := range images {
			for i := range to.nodes {
				if got := to.do(i, http.StatusOK, http.MethodGet, "/v2/"+repo+"/manifests/v1", nil); digest.FromBytes(got.body) != img.digest {
					t.Errorf("node %d has another manifest in %s", i, repo)
				}
			}
		}
		to.heal("the loss to be known", to.others(), func() error {
			for repo, img := range images {
				for d := range img.blobs {
					if a, err := to.try(1, http.MethodHead, "/v2/"+repo+"/blobs/"+d.String(), nil); err != nil || a.status != http.StatusNotFound {
						return fmt.Errorf("%s: %d, %w", d, a.status, err)
					}
				}
			}
			return nil
		})
		for repo, img := range images {
			to.push(1, repo, "v1", img)
		}
		to.pullMany(images, 0, 1)
	})
}

// The backup of a mesh that had settings and no accounts leaves a mesh without any, says so, and opens nothing.
func TestRestoreThatRemovesTheAccounts(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		open := func(cfg *Config) { cfg.Open = true }
		from, to := newCluster(t, 1), newCluster(t, 1, open)
		from.push(0, "app", "v1", newImage(100))
		from.operate(0, http.StatusOK, http.MethodPut, "policy", []byte("settings: {keepDeleted: 7d}")...)
		archive := from.backup(0, "?blobs")
		if _, _, err := to.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", true); err != nil {
			t.Fatal(err)
		}
		var got admin.Restored
		if err := json.Unmarshal(to.operate(0, http.StatusOK, http.MethodPost, "restore", archive...).body, &got); err != nil || !got.Opened {
			t.Errorf("restored %+v (%v)", got, err)
		}
		to.do(0, http.StatusOK, http.MethodGet, "/v2/_catalog", nil)
		to.do(0, http.StatusUnauthorized, http.MethodGet, "/v2/_catalog", nil, "X-Forwarded-For", "192.0.2.1")

		again := newCluster(t, 1, open) // which had none before
		got = admin.Restored{}
		if err := json.Unmarshal(again.operate(0, http.StatusOK, http.MethodPost, "restore", archive...).body, &got); err != nil {
			t.Fatal(err)
		}
		if got.Opened {
			t.Error("it says that a mesh was opened which was open")
		}
		again.do(0, http.StatusOK, http.MethodGet, "/v2/_catalog", nil, "X-Forwarded-For", "192.0.2.1")
	})
}

// wantNoTokenKeyIn checks that node i has token keys, and that archive has none of them.
func (c *cluster) wantNoTokenKeyIn(i int, name string, archive []byte) {
	c.t.Helper()
	keys, err := auth.ListTokenKeys(api.Settings(c.nodes[i].catalog))
	if err != nil || len(keys) == 0 {
		c.t.Fatalf("%d keys, %v", len(keys), err)
	}
	for _, key := range keys {
		if bytes.Contains(archive, key.Value) || bytes.Contains(archive, []byte(base64.StdEncoding.EncodeToString(key.Value))) {
			c.t.Errorf("%s has a token key of the running mesh", name)
		}
	}
}

// backupWithTokenKeys returns an archive as nodes of 0.5.0 write it.
func (c *cluster) backupWithTokenKeys() []byte {
	c.t.Helper()
	snapshot, err := c.nodes[0].catalog.Backup(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	defer snapshot.Close()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	if err := w.WriteHeader(&tar.Header{Name: admin.BackupMetadataEntry, Size: snapshot.Size}); err != nil {
		c.t.Fatal(err)
	}
	if _, err := io.Copy(w, snapshot); err != nil || w.Close() != nil {
		c.t.Fatal(err)
	}
	return archive.Bytes()
}

func TestNoBackupOpensARunningMesh(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from := newCluster(t, 1, func(cfg *Config) { cfg.Replicas = 1 })
		login := "Basic " + base64.StdEncoding.EncodeToString([]byte("ann:"+from.accounts()))
		logIn := func(c *cluster) (bearer string) {
			var issued struct{ Token string }
			if err := json.Unmarshal(c.do(0, http.StatusOK, http.MethodGet, "/v2/token", nil, "Authorization", login).body, &issued); err != nil {
				t.Fatal(err)
			}
			bearer = "Bearer " + issued.Token
			c.do(0, http.StatusOK, http.MethodGet, "/v2/", nil, "Authorization", bearer)
			return bearer
		}
		oldBearer := logIn(from)
		from.add(func(cfg *Config) { cfg.Weight, cfg.NoVote = 0, true })
		archives := map[string][]byte{}
		for _, query := range []string{"", "?blobs&best-effort", "?best-effort&unconfirmed"} {
			archives["backup"+query] = from.backup(1, query)
		}
		released := from.backupWithTokenKeys()
		from.nodes[0].Stop()
		local := from.backup(1, "?best-effort")
		archives["the backup without a leader"] = local
		for name, archive := range archives {
			from.wantNoTokenKeyIn(1, name, archive)
		}

		to := newCluster(t, 1) // with another secret
		for name, archive := range map[string][]byte{"a new backup": local, "a backup of 0.5.0": released} {
			to.restore(archive)
			to.do(0, http.StatusUnauthorized, http.MethodGet, "/v2/", nil, "Authorization", oldBearer)
			oldBearer = logIn(to)
			to.wantNoTokenKeyIn(0, name, archive)
		}

		for _, feature := range to.nodes[0].features {
			for _, kind := range feature.secrets {
				if kind.Where == sealed.Plain && kind.Name != "token-keys" {
					t.Errorf("backups hold %s in clear: encrypt it, or leave it out of them", kind.Name)
				}
			}
		}
	})
}
