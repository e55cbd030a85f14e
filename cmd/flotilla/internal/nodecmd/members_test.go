package nodecmd

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
)

func TestDrainSaysOnceWhatItWaitsFor(t *testing.T) {
	var out strings.Builder
	member := admin.MemberStatus{ID: "1", Name: "a", State: "up", Standing: "draining"}
	w := &drainWatch{member: member, out: &out, bar: progress.On(os.Stderr)}
	defer w.bar.End()
	s := admin.Status{Members: []admin.MemberStatus{member}, Warnings: []admin.Warning{
		{Code: "drain-waiting", Node: "b", Message: "another drain"}, {Code: "drain-waiting", Node: "a", Message: "no room on c"},
	}}
	for range 30 {
		if left, err := w.handleStatus(s); left || err != nil {
			t.Fatal(left, err)
		}
	}
	if want := "a: draining\na: no room on c\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

// TestWatchDrain: the node asked may be the one that leaves, and one that is
// down never does.
func TestWatchDrain(t *testing.T) {
	clitest.SkipIfShort(t)
	t.Parallel()
	m := admin.MemberStatus{ID: "1", Name: "n1", State: "up", Standing: "draining"}
	for _, row := range []struct {
		name  string
		state string
		stops bool // answering after the first look
		asked bool
		want  string // of the error; "" for none
	}{
		{"it stops answering", "up", true, true, ""},
		{"another one stops answering", "up", true, false, "ask another node"},
		{"it is down", "down", false, false, "is down"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			member := m
			member.State = row.state
			r := cli.Remote{Server: statusServer(t, func() (admin.Status, bool) {
				return admin.Status{Node: admin.NodeStatus{ID: "x"}, Members: []admin.MemberStatus{member}}, !row.stops
			})}
			var out bytes.Buffer
			left, err := watchDrain(t.Context(), &r, &drainWatch{member: member, isServer: row.asked, out: &out, bar: progress.On(nil)})
			if left != (row.want == "") {
				t.Errorf("left: %t", left)
			}
			if (row.want == "" && (err != nil || !strings.Contains(out.String(), "has left"))) ||
				(row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want))) {
				t.Errorf("error %v, want %q; it says %q", err, row.want, out.String())
			}
		})
	}
}
