package node

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// dryRunCase is a valid request for an operation that has a dry run.
type dryRunCase struct {
	operation, path, body string
	// isWithoutEffect means that the real request is not sent, because this mesh would refuse it, or not change.
	isWithoutEffect bool
}

// TestNoDryRunChangesAnything asks every changing operation of the OpenAPI table for a dry run, in each form. An operation
// either refuses, or has a case here. The real request of that case then shows that it was one that changes something.
func TestNoDryRunChangesAnything(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.addAnnAndCI()
		cases := listDryRunCases(c)

		routes := map[string]string{}
		for route, op := range openapi.Operations() {
			if !strings.HasPrefix(route, http.MethodGet) {
				routes[op.ID] = route
			}
		}

		for _, row := range cases {
			method, _, _ := strings.Cut(routes[row.operation], " ")
			delete(routes, row.operation)
			c.checkDryRun(method, row)
		}

		before := c.awaitSettledHash()
		for _, route := range slices.Sorted(maps.Values(routes)) {
			method, path, _ := strings.Cut(route, " /flotilla/v1/")
			path = regexp.MustCompile(`\{\w+\}`).ReplaceAllString(path, "ann")
			for _, form := range listDryRunForms(path + "?repo=app&ref=v1") {
				wantText(t, c.operate(0, http.StatusBadRequest, method, form).body, "no dry run", "nothing was changed")
			}
		}
		if c.readStateHash() != before {
			t.Errorf("the refused dry runs of %d operations have changed the metadata", len(routes))
		}
	})
}

// listDryRunCases returns the cases in an order in which each finds what it needs.
func listDryRunCases(c *cluster) []dryRunCase {
	c.operate(0, http.StatusCreated, http.MethodPost, "sites", []byte(`{"name":"shop","allow":["**"]}`)...)
	c.operate(0, http.StatusCreated, http.MethodPost, "site-tokens", []byte(`{"name":"shops","names":"shop-*","uses":2,"allow":["**"]}`)...)
	c.operate(0, http.StatusOK, http.MethodPut, "quotas", []byte(`{"repositories":["app"],"bytes":1000000}`)...)

	blocked := digest.FromString("blocked").String()
	c.operate(0, http.StatusOK, http.MethodPost, "blocks", []byte(`{"repository":"app","digest":"`+blocked+`","reason":"bad"}`)...)

	other := newCluster(c.t, 1)
	other.push(0, "app", "v1", newImage(100))
	var key admin.BundleKey
	if err := json.Unmarshal(other.operate(0, http.StatusOK, http.MethodPost, "bundles/key").body, &key); err != nil {
		c.t.Fatal(err)
	}
	bundle := other.operate(0, http.StatusOK, http.MethodPost, "bundles/export", []byte(`{"repos":["app"]}`)...).body
	backup := other.operate(0, http.StatusOK, http.MethodPost, "backup?blobs").body

	zone := c.nodes[0].cfg.Zone
	return []dryRunCase{
		{operation: "restoreBackup", path: "restore", body: string(backup), isWithoutEffect: true},
		{operation: "removeMember", path: "members/n0", isWithoutEffect: true},
		{operation: "drainMember", path: "members/n0/drain", isWithoutEffect: true},
		{operation: "cancelDrain", path: "members/n0/drain", isWithoutEffect: true},
		{operation: "previewSiteLosses", path: "site-losses", body: "{}", isWithoutEffect: true},
		{operation: "setSurvivalGoal", path: "settings/survive?value=zone", isWithoutEffect: true},
		{operation: "setCopies", path: "settings/copies?value=1"},
		{operation: "setMainZone", path: "settings/main-zone?value=" + zone},
		{operation: "clearMainZone", path: "settings/main-zone"},
		{operation: "setUntaggedRetention", path: "gc/untagged?after=720h"},
		{operation: "trustKey", path: "bundles/trust", body: `{"key":"` + key.Key + `","allow":["**"]}`},
		{operation: "importBundle", path: "bundles/import", body: string(bundle)},
		{operation: "distrustKey", path: "bundles/trust?key=" + url.QueryEscape(key.Key)},
		{operation: "addPin", path: "pins", body: `{"zone":"` + zone + `","repo":"none","tag":"v1"}`},
		{operation: "removePin", path: "pins?repo=none&tag=v1&zone=" + zone},
		{operation: "addSitePin", path: "site-pins", body: `{"site":"shop","repo":"none","tag":"v1"}`},
		{operation: "removeSitePin", path: "site-pins?site=shop&repo=none&tag=v1"},
		{operation: "editSites", path: "sites?site=shop", body: `{"setLabels":["ring=1"]}`},
		{operation: "removeSite", path: "sites/shop"},
		{operation: "removeSiteToken", path: "site-tokens/shops"},
		{operation: "addUpstream", path: "upstreams", body: `{"host":"old.example","offline":true}`},
		{operation: "addSync", path: "syncs", body: `{"repo":"old.example/app"}`},
		{operation: "removeSync", path: "syncs?repo=old.example/app"},
		{operation: "removeUpstream", path: "upstreams?host=old.example"},
		{operation: "addWebhook", path: "webhooks", body: `{"name":"deploy","url":"https://ci.example/hook"}`},
		{operation: "removeWebhook", path: "webhooks?name=deploy"},
		{operation: "removeQuota", path: "quotas?repo=app"},
		{operation: "removeBlock", path: "blocks?digest=" + blocked},
		{operation: "putTeam", path: "teams", body: `{"name":"pos","admins":["ci"]}`},
		{operation: "setTeamRules", path: "teams/pos/rules", body: `{"rules":[{"who":["ci"],"repositories":["pos/**"],"allow":["pull"]}]}`},
		{operation: "removeTeam", path: "teams/pos"},
		{operation: "applyConfiguration", path: "policy", body: `{"rules":[{"who":["ci"],"repositories":["app"],"allow":["pull"]}]}`},
		{operation: "removeAccount", path: "accounts/ci"},
		{operation: "blockName", path: "blocked-names", body: `{"name":"mallory"}`},
		{operation: "declareTheft", path: "secrets/theft"},
	}
}

// listDryRunForms returns the ways to ask for a dry run of path, which is below /flotilla/v1/.
func listDryRunForms(path string) []string {
	separator := "?"
	if strings.Contains(path, "?") {
		separator = "&"
	}
	return []string{"dry-run/" + path, path + separator + "dry-run=true"}
}

// checkDryRun sends each form of the dry run, and then the real request. All must get the same status.
func (c *cluster) checkDryRun(method string, row dryRunCase) {
	c.t.Helper()
	send := func(path string) answer {
		a, err := c.try(0, method, "/flotilla/v1/"+path, []byte(row.body), "Authorization", "Bearer "+c.token(time.Now()))
		if err != nil {
			c.t.Fatal(err)
		}
		return a
	}

	before := c.awaitSettledHash()
	var statuses []int
	for _, form := range listDryRunForms(row.path) {
		a := send(form)
		statuses = append(statuses, a.status)
		if body := string(a.body); strings.Contains(body, "no dry run") || strings.Contains(body, "nothing was changed") {
			c.t.Errorf("%s %s: %s, want a dry run without ignored input", method, form, body)
		}
		if c.readStateHash() != before {
			c.t.Fatalf("%s %s has changed the metadata, want no change", method, form)
		}
	}
	if row.isWithoutEffect {
		return
	}

	a := send(row.path)
	if a.status/100 != 2 || slices.ContainsFunc(statuses, func(status int) bool { return status != a.status }) {
		c.t.Errorf("%s %s: %d %s after dry runs with %v, want the same success", method, row.path, a.status, a.body, statuses)
	}
	if c.readStateHash() == before {
		c.t.Errorf("the real %s %s has changed nothing, so its dry runs show nothing", method, row.path)
	}
}

// awaitSettledHash waits for the background work that the last real change has caused, such as new keys after a theft.
func (c *cluster) awaitSettledHash() string {
	c.t.Helper()

	// The odd length keeps the next requests apart from the ticks of periodic jobs.
	const quietPeriod = 3*time.Second + 7*time.Millisecond
	for hash := c.readStateHash(); ; {
		time.Sleep(quietPeriod)
		next := c.readStateHash()
		if next == hash {
			return hash
		}
		hash = next
	}
}

func (c *cluster) readStateHash() string {
	c.t.Helper()
	var hash admin.StateHash
	if err := json.Unmarshal(c.operate(0, http.StatusOK, http.MethodGet, "statehash").body, &hash); err != nil {
		c.t.Fatal(err)
	}
	return hash.SHA256
}
