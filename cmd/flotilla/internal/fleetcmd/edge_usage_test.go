package fleetcmd

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestUsageNeverShowsUnknownAsZeroOrTextAsAFormula(t *testing.T) {
	metered := admin.LinkUsage{Bytes: 1110, Pins: 1000, Pulls: 100, Polls: 10, Repositories: map[string]int64{"=cmd|a,b": 900}}
	report := admin.UsageReport{Month: "2027-03", Sites: []admin.SiteUsage{
		{LogbookSite: admin.LogbookSite{Site: "ship-1"}, KnownDays: 31, Metered: &metered, Unmetered: &admin.LinkUsage{}},
		{LogbookSite: admin.LogbookSite{Site: "ship-2", Condition: admin.LogbookUnsupported}, UnknownDays: 31},
	}}

	var csv, table strings.Builder
	if err := printUsageAsCSV(&csv, report); err != nil {
		t.Fatal(err)
	}
	want := `month,site,link,purpose,repository,bytes,known_days,unknown_days
2027-03,ship-1,metered,pins,"'=cmd|a,b",900,31,0
2027-03,ship-1,metered,pins,,100,31,0
2027-03,ship-1,metered,pulls,,100,31,0
2027-03,ship-1,metered,polls,,10,31,0
2027-03,ship-1,unmetered,pins,,0,31,0
2027-03,ship-1,unmetered,pulls,,0,31,0
2027-03,ship-1,unmetered,polls,,0,31,0
2027-03,ship-2,,unknown,,,0,31
`
	if csv.String() != want {
		t.Errorf("the CSV is\n%s\nwant\n%s", &csv, want)
	}

	if err := printUsage(&table, report); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"ship-2  unknown", "keeps no logbook", "without the unknown days of 1 site"} {
		if !strings.Contains(table.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, &table)
		}
	}
}
