package e2e

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestBlockAddSaysWhatSitesGetInstead(t *testing.T) {
	t.Parallel()
	bad := digest.FromString("bad")
	good := digest.FromString("good")
	version := []admin.BrokenImage{{Repository: "till", Tag: "v2", Digest: bad, Sites: "lab, shop"}}
	stable := []admin.BrokenImage{{Repository: "till", Tag: "stable", Digest: bad, LastComplete: good, Sites: "shop"}}
	earlier := admin.Fallback{Tag: "v2", Instead: []string{"till:v1"}, Together: []string{"pay:v1"}}
	sameTag := admin.Fallback{Tag: "stable", Digest: bad, Instead: []string{"till:stable@" + good.String()}}
	for _, row := range []struct {
		tags               []admin.BrokenImage
		fallback           admin.Fallback
		flags, says, omits string
	}{
		{version, earlier, "--rollback", "the sites shop get till:v1, pay:v1 instead", "no good earlier image"},
		{version, earlier, "--dry-run", "the sites shop would get till:v1, pay:v1 instead", "no good earlier image"},
		{version, earlier, "--json", `["the sites lab are left without an image for till:v2"]`, "shop are left"},
		{version, admin.Fallback{Tag: "v2"}, "--json", `["the sites lab, shop are left without an image for till:v2"]`, "instead"},
		{nil, admin.Fallback{Digest: bad}, "--json", "the sites shop are left without an image for till@sha256:", "instead"},
		{stable, admin.Fallback{Tag: "stable"}, "--rollback --dry-run --json", "lastComplete", "left without"},
		{stable, sameTag, "--json", "the sites shop are left without an image for till:stable", "for till@"},
		{stable, sameTag, "--rollback --json", "instead", "left without"},
	} {
		row.fallback.Sites = "shop"
		row.fallback.Repository = "till"
		answer := admin.BlockChange{Tags: row.tags, Fallbacks: []admin.Fallback{row.fallback}, Everywhere: true}
		answer.Block.Digest = bad
		serve := func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(answer) }
		out, err := runAgainst(t, serve, "block add till@"+bad.String()+" --reason x "+row.flags)
		if err != nil || !strings.Contains(out, row.says) || strings.Contains(out, row.omits) {
			t.Errorf("%s: %v; want %q and no %q in\n%s", row.flags, err, row.says, row.omits, out)
		}
	}
}
