package running

import (
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
