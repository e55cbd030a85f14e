package edge

import (
	"net/http"
	"testing"
	"time"
)

func TestOnlyAPollerNearItsCentreIsLocal(t *testing.T) {
	s := &Site{}
	if s.IsCentreLocal() {
		t.Error("a node that does not poll calls the centre local, want it remote")
	}

	s.follower = &follower{centre: &centreClient{}}
	for _, step := range []struct {
		path string
		took time.Duration
		want bool
	}{
		{versionCheckPath, 0, false},
		{"/poll", maxLocalLatency + 1, false},
		{"/poll", maxLocalLatency, true},
	} {
		s.follower.centre.distance.recordAnswer(step.path, &http.Response{}, step.took)
		if got := s.IsCentreLocal(); got != step.want {
			t.Errorf("after an answer to %s in %v that names no node, the centre is local: %t, want %t", step.path, step.took, got, step.want)
		}
	}
}
