package node

import (
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestSayWhoMay: a node that others reach says what anybody may do there, of the
// mesh that it joins and not of what it knew before.
func TestSayWhoMay(t *testing.T) {
	t.Parallel()
	const anybody, plain = "every client that reaches it can pull", "accepts passwords over plain HTTP"
	for _, row := range []struct {
		name       string
		accounts   bool
		says, lies string
	}{
		{"a mesh without accounts", false, anybody, plain},
		{"a mesh with accounts", true, plain, anybody},
	} {
		t.Run(row.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1)
				if row.accounts {
					if _, _, err := c.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", false); err != nil {
						t.Fatal(err)
					}
				}
				var log logRecord
				c.add(func(cfg *Config) {
					cfg.Listen, cfg.Log = "0.0.0.0:0", slog.New(slog.NewTextHandler(&log, nil))
				})
				c.await("what the node says", func() error {
					if len(log.with("level=WARN", row.says)) == 0 {
						return errors.New("it has not said " + row.says)
					}
					return nil
				})
				if got := log.with(row.lies); len(got) > 0 {
					t.Errorf("it says %q", got)
				}
			})
		})
	}
}

// TestMountFromAnyRepository: a node mounts a blob that another node took a moment ago,
// though the account has to be allowed to read it and the client names no repository.
func TestMountFromAnyRepository(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		if _, _, err := c.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", false); err != nil {
			t.Fatal(err)
		}
		login := []string{"Authorization", "Basic " + base64.StdEncoding.EncodeToString([]byte("root:rootrootroot"))}
		c.await("the account at every node", func() error {
			for i := range c.nodes {
				if a, err := c.try(i, http.MethodGet, "/v2/", nil, login...); err != nil || a.status != http.StatusOK {
					return fmt.Errorf("node %d answers %d (%v)", i, a.status, err)
				}
			}
			return nil
		})
		for i := range 30 {
			blob := fmt.Appendf(nil, "blob %d", i)
			d := digest.FromBytes(blob).String()
			c.do(i%3, http.StatusCreated, http.MethodPost, "/v2/team/base/blobs/uploads/?digest="+d, blob, login...)
			c.do((i+1)%3, http.StatusCreated, http.MethodPost, "/v2/team/app/blobs/uploads/?mount="+d, nil, login...)
		}
	})
}
