package fleetcmd

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestEdgeStatusFailsWhileAPinnedTagCannotBePulled(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		state        string
		withoutImage int
		headline     string
		fails        bool
	}{
		{admin.EdgeComplete, 0, "complete\n", false},
		{admin.EdgeCopying, 0, "copying\n", false},
		{admin.EdgeFailing, 0, "failing\n", true},
		{admin.EdgeComplete, 1, "complete, but 1 pinned tag cannot be pulled\n", true},
		{admin.EdgeStaged, 2, "staged, but 2 pinned tags cannot be pulled\n", true},
	} {
		s := admin.EdgeStatus{State: row.state}
		s.WithoutImage.Count = row.withoutImage

		var out strings.Builder
		if err := printEdgeStatus(&out, s); err != nil {
			t.Fatal(err)
		}
		if err := checkEdgeStatus(s); (err != nil) != row.fails || !strings.Contains(out.String(), row.headline) {
			t.Errorf("%+v: the command ends with %v, and prints\n%s", row, err, out.String())
		}
	}
}
