package metadata

import (
	"errors"
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
)

// A change of the key must reach the state, which refuses it.
func TestJoinIsSkippedOnlyIfNothingHasChanged(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		n.answer = func(string, *http.Request) (any, error) { return nil, oci.ErrDenied }
		must(t, n.Join(t.Context(), newTestMember("c")))

		for name, change := range map[string]func(*Member){
			"ID":      func(m *Member) { m.ID = "e" },
			"name":    func(m *Member) { m.Name = "other" },
			"key":     func(m *Member) { m.Key[0]++ },
			"zone":    func(m *Member) { m.Zone = "far" },
			"weight":  func(m *Member) { m.Weight++ },
			"level":   func(m *Member) { m.Level-- },
			"address": func(m *Member) { m.Address = "127.0.0.1:1" },
		} {
			member := newTestMember("c")
			change(&member)
			if err := n.Join(t.Context(), member); !errors.Is(err, oci.ErrDenied) {
				t.Errorf("a join with another %s gives %v, want the leader's answer", name, err)
			}
		}
	})
}
