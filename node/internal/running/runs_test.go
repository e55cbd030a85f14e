package running

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestLastReportedImagesStillRunWhileMachinesAreSilent(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "")
		for _, manifest := range []string{"old", "previous", "last"} {
			f.pass(day)
			f.reportPods("m", 1, newPod(appRepo+":v1", manifest, ""))
			f.StoreReports(t.Context())
		}

		for days, want := range []struct {
			manifests  string
			unreported int
		}{{"previous last", 0}, {"last", 1}, {"last", 1}} {
			runs, err := f.ListRuns(t.Context())

			manifests := digestsNamed(want.manifests)
			if len(runs.Machines) != len(manifests) || runs.Unreported[""] != want.unreported || err != nil {
				t.Errorf("%d days after the last report, the runs are %+v, %v; want %+v", days, runs, err, want)
			}
			for _, d := range manifests {
				if _, isListed := runs.Machines[Run{appRepo, d, "linux/arm64"}]; !isListed {
					t.Errorf("%d days after the last report, the runs are %+v; want %s among them", days, runs, d)
				}
			}

			f.pass(day)
		}
	})
}

func TestRunsNameTheirMachinesAndWhatIsUnknown(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "")
		f.cfg.Catalog = catalogWithAbsentMember{}
		foreign := newPod("other.example/a:v1", "", "")
		f.reportPods("m", 5, newPod(appRepo+":v1", "", ""), newPod(appRepo+":v10", "", ""), foreign)
		f.reportPods("n", 5, newPod(appRepo+":v1", "", ""), newPod(appRepo+":v1", "old", ""), foreign)
		f.StoreReports(t.Context())
		if err := f.tryReport("others", "o", foreign.Name); err != nil {
			t.Fatal(err)
		}

		runs, err := f.ListRuns(t.Context())

		for _, machines := range runs.Machines {
			slices.SortFunc(machines, func(a, b Machine) int { return strings.Compare(a.Name, b.Name) })
		}
		m, n := Machine{Account: "machines", Name: "m"}, Machine{Account: "machines", Name: "n"}
		want := Runs{
			Machines: map[Run][]Machine{
				{appRepo, digestNamed("index"), "linux/arm64"}: {m, n},
				{appRepo, digestNamed("old"), "linux/arm64"}:   {n},
			},
			Outside:    map[string]int{"machines": 2, "others": 1},
			Unreported: map[string]int{"machines": 3, "others": 0},
			Silent:     []string{"absent"},
		}
		if !reflect.DeepEqual(runs, want) || err != nil {
			t.Errorf("the runs are %+v, %v; want %+v", runs, err, want)
		}
	})
}

type catalogWithAbsentMember struct{ indexCatalog }

func (catalogWithAbsentMember) Members() []metadata.Member {
	return []metadata.Member{{ID: "a2", Name: "absent"}}
}

func TestNothingRunsOnlyIfTheUnionIsReadable(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		f := newClusterFixture(t, "")
		if runs, err := f.ListRuns(t.Context()); len(runs.Machines)+len(runs.Unreported) > 0 || err != nil {
			t.Errorf("before any report, the runs are %+v, %v; want none", runs, err)
		}

		f.cfg.Settings = unreadableSettings{f.cfg.Settings}
		if _, err := New(f.cfg).ListRuns(t.Context()); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("listing the runs of an unreadable union gives %v; want %v", err, oci.ErrUnavailable)
		}
	})
}
