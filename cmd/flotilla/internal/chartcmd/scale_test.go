package chartcmd

import (
	"errors"
	"io"
	"regexp"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestScaleEndsAfterGrowth checks that a command that has outlived its scale-down drains nothing.
func TestScaleEndsAfterGrowth(t *testing.T) {
	soleCopies := int64(1)
	var stopped admin.MemberStatus
	stopped.ID, stopped.Name, stopped.State, stopped.SoleCopies = "old", "set-1", "down", &soleCopies
	for _, id := range []string{"old", "new"} {
		s := &scaleDown{
			memberName: regexp.MustCompile(`^set-(\d)()$`), nodes: 1, timeout: time.Hour, out: io.Discard,
			suffixes: map[string]bool{"": true}, downSince: map[string]time.Time{}, mustStay: map[string]bool{},
		}
		running := stopped
		running.ID, running.State = id, "up"
		s.updateSurplus(admin.Status{Members: []admin.MemberStatus{stopped}})
		s.updateSurplus(admin.Status{Members: []admin.MemberStatus{running}})
		if err := s.drainOrRemoveNextMember(t.Context(), admin.Status{}); !errors.Is(err, errGrownAgain) {
			t.Errorf("the %s member runs: %v", id, err)
		}
	}
}
