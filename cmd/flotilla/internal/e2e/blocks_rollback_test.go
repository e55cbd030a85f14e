package e2e

import (
	"encoding/json"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestBlockRollbackFollowsThePlan(t *testing.T) {
	t.Parallel()
	bad := digest.FromString("bad")
	good := digest.FromString("good")
	planned := admin.BlockChange{
		Tags: []admin.BrokenImage{
			{Repository: "till", Tag: "stable", Digest: bad, LastComplete: good, Plan: "p", Sites: "shop-*", Remark: "skipped v2"},
			{Repository: "till", Tag: "next", Digest: bad, Sites: "lab"},
		},
		Together: []admin.Rollback{{Repository: "pay", Tag: "stable", From: bad, To: good, Plan: "p"}},
	}
	withoutPlans := admin.BlockChange{Tags: []admin.BrokenImage{
		{Repository: "till", Tag: "stable", Digest: bad, LastComplete: good}, {Repository: "till", Tag: "next", Digest: bad, LastComplete: good},
	}}
	for _, row := range []struct {
		answer      admin.BlockChange
		flags, says string
		requests    int32
	}{
		{planned, "--rollback", "pay:stable was rolled back", 1},
		{planned, "--rollback", "skipped v2", 1},
		{planned, "--rollback --json", `["the sites lab are left without an image for till:next"]`, 1},
		{planned, "--rollback --dry-run", "pay:stable is in the same --together pin", 0},
		{planned, "--rollback --dry-run --json", `["the sites lab would be left without an image for till:next"]`, 0},
		{planned, "--json", "the sites shop-* are left without an image for till:stable", 0},
		{withoutPlans, "--rollback", "till:next was rolled back", 2},
	} {
		row.answer.Block.Digest = bad
		row.answer.Everywhere = true
		var requests atomic.Int32
		out, err := runAgainst(t, func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/rollback") {
				requests.Add(1)
			}
			_ = json.NewEncoder(w).Encode(row.answer)
		}, "block add till@"+bad.String()+" --reason x "+row.flags)
		if err != nil || !strings.Contains(out, row.says) || requests.Load() != row.requests {
			t.Errorf("%s: %v after %d rollbacks; want %q in\n%s", row.flags, err, requests.Load(), row.says, out)
		}
	}
}
