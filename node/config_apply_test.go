package node

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// TestApplyFile follows one mesh from its creation through a change of a secret, a bad file, and a
// restart without a leader.
func TestApplyFile(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		const document = robotDocument + "settings: {survive: zone}\n"
		path := mountVersion(t, dir, document, firstSecret)
		c := newCluster(t, 0)
		cfg := c.config(0)
		cfg.Apply = path

		mountVersion(t, dir, robotDocument+"syncs:\n  - {repo: none.example/app}\n", firstSecret)
		if err := Run(t.Context(), cfg); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "line 4") {
			t.Fatalf("a new mesh with a document that it refuses: %v", err)
		}

		mountVersion(t, dir, document, firstSecret)
		n, err := Start(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Stop)
		c.await("the first client", func() error {
			resp, err := simnet.Of(t).Client().Get("http://" + n.Addr() + "/v2/")
			if err != nil {
				return err
			}
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				t.Fatal("the mesh was open")
			}
			return n.Ready()
		})
		c.nodes, c.cfgs = append(c.nodes, n), append(c.cfgs, cfg)
		c.awaitLogin(0, firstSecret)
		c.awaitWarning(0, `without its section "settings"`)

		c.add(func(cfg *Config) { cfg.Zone = "b" }) // without a file
		c.do(1, 401, "GET", "/v2/", nil)
		c.await("the survival goal", func() error {
			if !n.catalog.Cluster().SurviveZone {
				return errors.New(n.applier.Status().Failure)
			}
			return nil
		})

		mountVersion(t, dir, document, secondSecret)
		c.awaitLogin(1, secondSecret)

		if _, err := n.auth.Rotate(t.Context(), "operator", "ci", admin.NewSecret{}); err != nil {
			t.Fatal(err)
		}
		n.Reload()
		c.awaitWarning(0, "the configuration has drifted")
		mountVersion(t, dir, "# next\n"+document, secondSecret)
		c.awaitLogin(1, secondSecret)

		mountVersion(t, dir, robotDocument+"pinz: []\n", firstSecret)
		c.awaitWarning(1, "line 3")
		if metrics := c.do(0, 200, "GET", "/metrics", nil); !strings.Contains(string(metrics.body), "flotilla_apply_failing 1") {
			t.Error("no metric shows the bad file")
		}

		// The second node gets the bad file too, and restarts while the only voter is down.
		c.nodes[1].Stop()
		n.Stop()
		cfg.Zone, cfg.Apply = "B", ""
		if !strings.Contains(fmt.Sprint(cfg.CheckFiles()), "only in case from the zone b") {
			t.Errorf("a misspelt zone: %v", cfg.CheckFiles())
		}
		c.cfgs[1].Apply, c.cfgs[1].aloneTimeout = path, 1
		c.restart(1)
		c.awaitLogin(1, secondSecret)
	})
}

func TestNewMeshStartsBeforeZonesOfItsBucket(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 0)
		path := mountVersion(t, t.TempDir(), "bucket: {url: 's3://layers/registry', zones: [later]}\n", "")
		c.add(func(cfg *Config) { cfg.Apply = path })
		c.await("the section", func() error {
			if !c.nodes[0].bucket.ServesZone("later") {
				return errors.New(c.nodes[0].applier.Status().Failure)
			}
			return nil
		})
	})
}

// TestValidateDocument: config validate refuses what a new mesh would, but lets a joining node rely on
// what its mesh has stored.
func TestValidateDocument(t *testing.T) {
	t.Parallel()
	const user = "accounts: [{name: ann, admin: true, password: long-enough}]\n"
	const upstream = "upstreams: [{host: a.example, username: u, password: p, expectLogin: true}, {host: '*', url: 'https://b.example'}]\n"
	for _, row := range []struct {
		document                string
		canCreate, canJoinOther bool
	}{
		{user + upstream + "rules: []\nsyncs: [{repo: a.example/app}]\npins: [{zone: b, repo: app}]\nsettings: {survive: zone, mainZone: b}", true, true},
		{"accounts: [{name: ann}]", false, true},
		{upstream + "anonymous: {pull: ['**']}", false, true},
		{"accounts: [{name: operator, password: long-enough}]", true, true},
		{"syncs: [{repo: a.example/app}]", false, true},
		{user + "robots: [{name: ann, secret: " + firstSecret + "}]", false, false},
		{"settings: {copies: 99}", false, false},
		{"settings: {copies: 0}", false, false},
		{"settings: {keepUntagged: 1s}", false, false},
		{"settings: {mainZone: new york}", false, false},
		{"settings: {survive: zone, copies: 1}", false, false},
	} {
		cfg := Config{Apply: mountVersion(t, t.TempDir(), row.document, "")}
		created := cfg.checkApplyFile(datadir.State{})
		cfg.Join = []string{"a.example:5002"}
		if joined := cfg.checkApplyFile(datadir.State{}); (created == nil) != row.canCreate || (joined == nil) != row.canJoinOther {
			t.Errorf("%s\nfor a new mesh: %v\nfor another: %v", row.document, created, joined)
		}
	}
}

// A node with --expect and an empty disk may replace a member of an upgraded mesh, whose file has not changed.
func TestReplacementStartsWithAnUnsafeEntryInItsFile(t *testing.T) {
	t.Parallel()
	cfg := Config{
		Name:   "b",
		Expect: []string{"a", "b", "c"},
		Join:   []string{"a.example:5002"},
		Apply:  mountVersion(t, t.TempDir(), "login: {issuer: 'https://id.example', client: flotilla}", ""),
	}
	if err := cfg.checkApplyFile(datadir.State{}); err != nil {
		t.Errorf("checking the file: %v, want no error", err)
	}
}
