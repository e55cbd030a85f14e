package setup

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestOnlyARefusalEndsASitesWait(t *testing.T) {
	for _, row := range []struct {
		status admin.EdgeStatus
		want   Startup
	}{
		{admin.EdgeStatus{State: admin.EdgeEnrolling}, Startup{Message: "has not answered yet"}},
		{admin.EdgeStatus{State: admin.EdgeEnrolling, Problem: "no link"}, Startup{Message: "no link; it keeps trying"}},
		{admin.EdgeStatus{State: admin.EdgeEnrolling, Problem: "expired", Refused: true}, Startup{Message: "expired", IsRefused: true}},
		{admin.EdgeStatus{State: admin.EdgeRevoked, Problem: "removed"}, Startup{Message: "removed", IsRefused: true}},
		{admin.EdgeStatus{State: admin.EdgeDisconnected, Name: "shop", Problem: "no link"}, Startup{Message: "no link"}},
		{admin.EdgeStatus{State: admin.EdgeFailing, Name: "shop", Problem: "full"}, Startup{Message: "full"}},
		{admin.EdgeStatus{State: admin.EdgeHeld, Name: "shop", Problem: "resume"}, Startup{Message: "resume"}},
		{admin.EdgeStatus{State: admin.EdgeCopying, Name: "shop"}, Startup{Message: "enrolled as shop", IsWorking: true}},
	} {
		got := judgeSite(row.status)
		if !strings.Contains(got.Message, row.want.Message) || got.IsWorking != row.want.IsWorking || got.IsRefused != row.want.IsRefused {
			t.Errorf("a site that is %s (%s) counts as %+v; want %+v", row.status.State, row.status.Problem, got, row.want)
		}
	}
}
