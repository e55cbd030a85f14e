package node

import (
	"archive/tar"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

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
