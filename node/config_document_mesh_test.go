package node

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestWholeDocument takes one mesh of two zones through all sections, from a member at feature level 6
// to the changes that are refused.
func TestWholeDocument(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const secret, hubPassword = "hunter2-0123456789abcdef", "hunter2-hub"
		const accounts = `accounts: [{name: ann, admin: true, password: hunter2-ann}]
robots: [{name: ci, secret: ` + secret + `}]
rules: [{who: [ci], repositories: ["**"], allow: [pull, list]}]
upstreams: [{host: a.example, offline: true, username: ann, password: ` + hubPassword + `}]
`
		const whole = accounts + "settings: {copies: 2, survive: zone, main-zone: a, keepUntagged: 30d}\n"
		audit := filepath.Join(t.TempDir(), "audit.log")
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone, cfg.Replicas, cfg.AuditLog = "a", 1, audit })
		catalog := c.nodes[0].catalog
		wantRefused := func(status int, text, want string) {
			t.Helper()
			before := c.getDocument("?all")
			for _, path := range []string{"policy?dry-run", "policy"} {
				if got := string(c.operate(0, status, http.MethodPut, path, []byte(text)...).body); !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
					t.Errorf("%s\nis refused with %s\nwant %s", text, got, want)
				}
			}
			if after := c.getDocument("?all"); after != before {
				t.Errorf("%s\nwas refused, but changed\n%s\nto\n%s", text, before, after)
			}
		}
		wantLogin := func(node, status int, path, credentials string) {
			t.Helper()
			c.do(node, status, http.MethodGet, path, nil, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(credentials)))
		}

		if applied := c.applyDocument("robots: [{name: ci, secret: " + secret + "}]\nsettings: {copies: 1}"); !strings.Contains(strings.Join(applied.Warnings, ""), "no account is an administrator") {
			t.Errorf("a robot as the first account: %+v", applied)
		}
		wantLogin(0, http.StatusForbidden, "/flotilla/v1/accounts", "ci:"+secret)
		wantRefused(http.StatusConflict, "robots: []", "removes the last account")

		c.add(func(cfg *Config) { cfg.Zone = "b" })
		wantRefused(http.StatusForbidden, accounts+"settings:\n  copies: 2\n  mainZone: c", "line 7: settings.mainZone: no member is in this zone")
		applied := c.applyDocument(whole)
		if strings.Contains(applied.Changes, "hunter2") || strings.Contains(strings.Join(applied.Warnings, ""), "there is no account") {
			t.Errorf("applied: %+v", applied)
		}
		if err := c.nodes[1].catalog.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := c.nodes[1].catalog.Cluster(); got.Replicas != 2 || !got.SurviveZone || got.MainZone != "a" || got.UntaggedAfter.Hours() != 720 {
			t.Errorf("the other member has %+v", got)
		}
		wantLogin(1, http.StatusOK, "/flotilla/v1/accounts", "ann:hunter2-ann")

		c.await("retention to record the wait for keepUntagged, which is a setting too", func() error {
			c.nodes[0].retention.RunIfDue(t.Context())
			if rows, err := catalog.Settings("retention-progress/"); err != nil || len(rows) == 0 {
				return errors.Join(errors.New("no record"), err)
			}
			return nil
		})
		version, exported := catalog.SettingsVersion(), c.getDocument("?all")
		for _, text := range []string{whole, exported, `{"$schema": "mesh.schema.json"}`, "settings: {}\naccounts:"} {
			if changes := c.applyDocument(text).Changes; changes != "" || catalog.SettingsVersion() != version || strings.Contains(exported, "hunter2") {
				t.Errorf("%s\nchanges %s", text, changes)
			}
			if err := api.CheckDocumentWith([]byte(text), api.EntryChecks{}); err != nil {
				t.Error(err)
			}
		}
		if changes := c.applyDocument(strings.ReplaceAll(whole, "hunter2", "hunter2-new")).Changes; strings.Count(changes, "with a new") != 3 {
			t.Errorf("new secrets change %s", changes)
		}
		wantLogin(0, http.StatusUnauthorized, "/v2/", "ci:"+secret)
		wantLogin(0, http.StatusOK, "/v2/", "ci:"+strings.Replace(secret, "hunter2", "hunter2-new", 1))

		for _, tc := range []struct {
			status     int
			text, want string
		}{
			{http.StatusConflict, "accounts: []", "line 1: accounts: the document leaves no administrator"},
			{http.StatusConflict, "accounts: [{name: ann}]", "leaves no administrator"},
			{http.StatusConflict, "accounts: []\nrobots: [{name: ci, admin: true, expires: 2001-01-01}]", "leaves no administrator"},
			{http.StatusConflict, "robots: [{name: ann, secret: " + secret + "}]", "ann is the name of a user"},
			{http.StatusBadRequest, "robots:\n- name: ci\n- name: new", "line 3: robots[1]: the robot new is new, so it needs secretFrom"},
			{http.StatusBadRequest, "robots: [{name: 'account:operator', secret: " + secret + "}]", "invalid account name"},
			{http.StatusBadRequest, "robots: [{name: ci, secret: hunter2-short}]", "16 to 72"},
			{http.StatusBadRequest, "robots: [{name: ci, secret: xxxxxxxxxxxxxxxxxxxx}]", "16 to 72"},
			{http.StatusBadRequest, "robots: [{name: ci, secret: abc,hunter2}]", "(hidden)"},
			{http.StatusBadRequest, "robots: [{name: ci, expires: 90d}]", "is not a date"},
			{http.StatusBadRequest, "robots: [{name: ci, secretFrom: {env: HOME}}]", "does not resolve references"},
			{http.StatusBadRequest, "upstreams:\n- {host: a.example, password: hunter2}", "line 2: upstreams[0]: a password without a user"},
			{http.StatusBadRequest, "rules:\n- {who: [ci], allow: [pull]}", "line 2: rules[0].repositories: is missing"},
			{http.StatusBadRequest, "settings: {copies: 0, survive: node}", "line 1: settings.copies"},
			{http.StatusForbidden, "settings: {copies: 1}", "needs at least 2 copies"},
		} {
			wantRefused(tc.status, tc.text, tc.want)
		}

		// An entry that Raft rejects changes neither of its two parts.
		stale := metadata.Change{Key: "auth/roster", If: new(uint64(0))}
		if _, err := catalog.ChangeWithCluster(t.Context(), "test", metadata.ClusterChange{Replicas: new(3)}, stale); !errors.Is(err, oci.ErrConflict) || catalog.Cluster().Replicas != 2 {
			t.Errorf("%v, and %d copies", err, catalog.Cluster().Replicas)
		}
		// A rule can take over the administration, and the goal can go together with the second copy.
		c.applyDocument("accounts: []\nrules: [{who: [ci], repositories: ['**'], allow: [admin]}]\nsettings: {copies: 1, survive: node}")
		if got := catalog.Cluster(); got.Replicas != 1 || got.SurviveZone || got.MainZone != "a" {
			t.Errorf("the cluster record is %+v", got)
		}

		wantSchemaFields(t, api.Document(catalog, c.nodes[0].auth, c.nodes[0].featureSections()))
		c.nodes[0].Stop()
		if events, err := os.ReadFile(audit); err != nil || strings.Contains(string(events), "hunter2") || !strings.Contains(string(events), "robot: ci") {
			t.Errorf("the audit log: %v\n%s", err, events)
		}
	})
}

// wantSchemaFields checks that the published schema has the fields of a node's document.
func wantSchemaFields(t *testing.T, d settings.Document) {
	t.Helper()
	var schema struct{ Properties map[string]any }
	published, err := api.DocumentSchema()
	if err == nil {
		err = json.Unmarshal(published, &schema)
	}
	delete(schema.Properties, "$schema")
	if got, want := slices.Sorted(maps.Keys(schema.Properties)), slices.Sorted(maps.Keys(d.Fields())); err != nil || !slices.Equal(got, want) {
		t.Errorf("the schema has %q, and the node %q: %v", got, want, err)
	}
}
