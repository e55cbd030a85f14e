package fleetcmd

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestWherePrintsUseBesideLists(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	printUnlistedUse(&out, admin.ImageAtSites{
		InUse: 3, InUseAt: []admin.SiteUse{{Name: "shop-1", Running: true}},
		UseUnknown: 1, UseUnknownAt: []admin.UnknownSite{{Name: "shop-2", Why: "it is offline"}},
	})
	for _, want := range []string{"at 3 sites:\n  shop-1: running", "and 2 more\nunknown", "shop-2: it is offline"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in %s", want, &out)
		}
	}
}

func TestCountsOfSitesReadWellWithoutNames(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	err := printImageAtSites(&out, admin.ImageAtSites{Lingering: 1, InUse: 2, UseUnknown: 3})
	if got := out.String(); err != nil || strings.Contains(got, ":\n") || !strings.Contains(got, "in use but not pinned at 2 sites\n") {
		t.Errorf("%q, %v", got, err)
	}
}

func TestUncheckedBlockRulesNothingOut(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	err := printBlocks(&out, admin.BlockList{Blocks: []admin.Block{{Sites: admin.BlockSites{Total: 1, Confirmed: 1}}}})
	if err != nil || !strings.HasSuffix(out.String(), " unknown\n") {
		t.Errorf("an answer without places prints %q, %v, want unknown under RUNNING AT", out.String(), err)
	}
}

func TestWhereAtExplainsOnlyWhatIsUnknown(t *testing.T) {
	t.Parallel()
	found := admin.ImageAtTime{Sites: []admin.SiteAtTime{{Served: admin.LogbookYes, Ran: admin.LogbookUnknown}}}
	const want = "no complete report from a mirror agent at that time\nserved at 1 of 1 site\n"

	var out strings.Builder
	if err := printImageAtTime(&out, found); err != nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("a site without an agent prints %q, %v, want the ending %q", &out, err, want)
	}
}
