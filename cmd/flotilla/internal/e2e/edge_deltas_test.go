package e2e

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

func TestCommandsShowTheWaitForADelta(t *testing.T) {
	t.Parallel()
	delta := sitelist.DeltaProgress{Stage: sitelist.DeltaRebuilding, Percent: 40}
	const text = "rebuilding from the delta, 40 %"
	till := sitelist.IncompleteImage{Repo: "till", Tag: "stable", MissingBytes: 1 << 20, Delta: delta}
	report := sitelist.Report{Incomplete: []sitelist.IncompleteImage{till}, IncompleteCount: 1, Delta: delta}
	edgeStatus := admin.EdgeStatus{State: admin.EdgeCopying, Report: report}
	site := admin.SiteDetails{Site: admin.Site{Report: report}, Listed: []sitelist.Image{{Repo: "till", Tag: "stable"}}}
	status := admin.Status{
		Node:      admin.NodeStatus{ID: "1", Name: "hq-1"},
		Health:    "ok",
		Members:   []admin.MemberStatus{{Name: "hq-1", Deltas: admin.DeltaWork{Queued: 3, Computing: 1, Percent: 25}}},
		Transfers: []admin.TransferStatus{{Background: true, Delta: delta}},
	}
	blocks := admin.BlockList{
		Blocks:              []admin.Block{{Repository: "till"}},
		AwaitingReplacement: []admin.LackingSite{{Name: "shop-1", State: admin.SiteCopying, Why: "1 tag missing"}},
	}
	for _, row := range []struct {
		command string
		answer  any
		want    string
	}{
		{"edge status", edgeStatus, "state copying: " + text},
		{"edge status", edgeStatus, "1.0 MiB " + text},
		{"edge show shop-1", site, "1.0 MiB missing; " + text},
		{"where till:stable", admin.Whereabouts{Zones: []admin.ZoneParts{{Zone: "ship", Of: 1, Delta: delta}}}, "missing (" + text + ")"},
		{"status", status, "deltas hq-1: 1 computing (25 %), 3 queued"},
		{"status", status, "prefetch; " + text},
		{"block list", blocks, "REPLACEMENT NOT SERVED YET STATE DETAILS shop-1 copying 1 tag missing"},
	} {
		handler := func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(row.answer) }
		out, err := runAgainst(t, handler, row.command)
		if err != nil {
			t.Errorf("%s: %v", row.command, err)
		}
		if !strings.Contains(strings.Join(strings.Fields(out), " "), row.want) {
			t.Errorf("%s lacks %q:\n%s", row.command, row.want, out)
		}
	}
}
