package api_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// newNodeWithOperator returns a node that takes every token for the operator's.
func newNodeWithOperator(t *testing.T) *node {
	return newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Admin.Check = func(string) error { return nil }
	})
}

// sendAsOperator sends a request, which is given as its method and its path.
func (n *node) sendAsOperator(t *testing.T, request, body string) reply {
	method, path, _ := strings.Cut(request, " ")
	if strings.HasPrefix(path, "/v2/") {
		return n.do(t, method, path, nil, body)
	}
	return n.do(t, method, path, head{"Authorization": "Bearer 1.good"}, body)
}

func TestChangeWithUnknownInputIsRefused(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const tag = "/flotilla/v1/tags?repo=app&ref=v1"
		n := newNodeWithOperator(t)
		n.pushImage(t, "app", "image", "v1")

		for _, row := range []struct{ request, body, want string }{
			{"DELETE " + tag + "&force=1", "", `parameter "force" is unknown`},
			{"DELETE /flotilla/v1/pins?zone=a&repo=app&dryRun=true", "", "did you mean dry-run?"},
			{"DELETE " + tag + "&a=b;c", "", "malformed"},
			{"DELETE " + tag + "&%0A%C3%A4=1", "", `"\n\u00e4"`},
			{"DELETE " + tag, `{"preview": true}`, "takes no body"},
			{"DELETE " + tag, "password=hunter2", "takes no body"},
			{"DELETE " + tag, strings.Repeat(" ", 5000) + "x", "takes no body"},
			{"POST /flotilla/v1/gc?deleted=true&preview=true", "", "the parameters are deleted, dry-run"},
			{"POST /flotilla/v1/gc?deleted=flase", "", "the switch deleted has an unknown value"},
			{"POST /flotilla/v1/upstreams", `{"host": "a.example", "allowed": ["a"]}`, "did you mean allow?"},
			{"POST /flotilla/v1/dry-run/upstreams", `{"host": "a.example", "allowed": ["a"]}`, "did you mean allow?"},
			{"POST /flotilla/v1/upstreams", `{"host": "a.example", "reachable": true, "zone": "a"}`, "did you mean zones?"},
			{"PATCH /flotilla/v1/upstreams?host=a.example", `{"takenOver": true}`, `field "takenOver"`},
			{"POST /flotilla/v1/accounts", `{"name": "ci", "kind": "robot", "expiry": "2030"}`, "did you mean expires?"},
			{"POST /flotilla/v1/accounts", `{"name": "ci", "kind": "robot", "team": "shop"}`, `field "team"`},
			{"POST /flotilla/v1/teams", `{"name": "shop", "rules": []}`, `field "rules"`},
			{"PUT /flotilla/v1/teams/shop/rules", `{"revision": 1, "rules": [{}, {"name": "a"}]}`, `field "rules.name"`},
			{"POST /flotilla/v1/deletions", `{"targets": [{"repositroy": "app"}]}`, "did you mean repository?"},
		} {
			got := n.sendAsOperator(t, row.request, row.body)

			var answer struct{ Errors []struct{ Message string } }
			_ = json.Unmarshal([]byte(got.body), &answer)
			isExplained := len(answer.Errors) == 1 && strings.Contains(answer.Errors[0].Message, row.want)
			if got.status != http.StatusBadRequest || !isExplained || strings.Contains(got.body, "hunter2") {
				t.Errorf("%s %.80s: %d %s, want 400 with %q", row.request, row.body, got.status, got.body, row.want)
			}
		}
		n.do(t, http.MethodHead, "/v2/app/manifests/v1", nil, nil).want(t, http.StatusOK, nil)
	})
}

func TestOtherInputStaysAccepted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		encode := func(response any) string {
			text, _ := json.Marshal(response)
			return string(text)
		}
		upstream := encode(admin.UpstreamStatus{Upstream: admin.Upstream{Host: "a.example"}, Coordinator: "n1"})
		const retag = "PUT /flotilla/v1/tags?repo=app&ref=v1&tag=v3"

		n := newNodeWithOperator(t)
		for _, row := range []struct{ request, body string }{
			{"GET /flotilla/v1/images?repos=app&a;b", "x"},
			{"DELETE /v2/app/manifests/v1?force=1", "force"},
			{"POST /v2/app/blobs/uploads/?origin=a", ""},
			{retag + "&ns=&dry-run=no", " \n"},
			{retag, "{ }"},
			{retag, "null"},
			{"POST /flotilla/v1/gc?deleted=No", ""},
			{"POST /flotilla/v1/edge/enrol?later=1", `{"later": 1}`},
			{"PUT /flotilla/v1/edge/report?later=1", `{"later": 1}`},
			{"POST /flotilla/v1/site-inventory?site=a&later=1", `{"later": 1}`},
			{"POST /flotilla/v1/machines?later=1", `{"later": 1}`},
			{"POST /flotilla/v1/upstreams", `{"HOST": "a.example"}`},
			{"POST /flotilla/v1/upstreams", upstream},
			{"PATCH /flotilla/v1/upstreams?host=a.example", upstream},
			{"PATCH /flotilla/v1/syncs?repo=a", encode(admin.Sync{Repo: "a"})},
			{"POST /flotilla/v1/webhooks", encode(admin.WebhookStatus{})},
			{"POST /flotilla/v1/pins", encode(admin.PinStatus{})},
			{"PUT /flotilla/v1/quotas", encode(admin.QuotaUsage{})},
			{"POST /flotilla/v1/blocks", encode(admin.Block{By: "ann"})},
			{"POST /flotilla/v1/teams", encode(admin.Team{Name: "shop", Rules: []admin.TeamRule{{}}})},
			{"PUT /flotilla/v1/teams/shop/rules", encode(admin.Team{Name: "shop"})},
			{"POST /flotilla/v1/accounts", encode(admin.Account{Name: "ci", Made: time.Now(), AddedBy: "ann"})},
		} {
			n.pushImage(t, "app", "image", "v1")
			if got := n.sendAsOperator(t, row.request, row.body); strings.Contains(got.body, "nothing was changed") {
				t.Errorf("%s %s: %d %s, want its input accepted", row.request, row.body, got.status, got.body)
			}
		}
	})
}
