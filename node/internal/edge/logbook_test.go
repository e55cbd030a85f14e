package edge

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestPullsOfOtherNodesCountOnce(t *testing.T) {
	var pulls peerPulls
	for _, row := range []struct {
		name  string
		state peerState
		want  int64
	}{
		{"the first reading", peerState{Received: 900, Pulled: new(int64(100))}, 0},
		{"a pull beside other downloads", peerState{Received: 2000, Pulled: new(int64(130))}, 30},
		{"a second poller", peerState{Pulled: new(int64(200)), Status: &admin.EdgeStatus{}}, 0},
		{"a restart", peerState{Pulled: new(int64(7))}, 7},
		{"version 0.10.0", peerState{Received: 17}, 10},
	} {
		pulls.observe(map[string]peerState{"n2": row.state})
		if got := pulls.untaken.Swap(0); got != row.want {
			t.Errorf("%s adds %d bytes, want %d", row.name, got, row.want)
		}
	}
}
