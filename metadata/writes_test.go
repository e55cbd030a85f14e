package metadata

import (
	"errors"
	"io"
	"net/http"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// A change of the key must reach the state, which refuses it.
func TestJoinIsSkippedOnlyIfNothingHasChanged(t *testing.T) {
	asFollower.run(t, "follower", func(t *testing.T, n *scriptedNode) {
		sent := new(wire.Command)
		n.answer = func(_ string, r *http.Request) (any, error) {
			body, err := io.ReadAll(r.Body)
			must(t, errors.Join(err, proto.Unmarshal(body, sent)))
			return nil, oci.ErrDenied
		}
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
			if err := n.Join(t.Context(), member); !errors.Is(err, oci.ErrDenied) || sent.GetMember().GetId() != member.ID {
				t.Errorf("a join with another %s sends %v, and gives %v; want the member sent, and the leader's answer", name, sent, err)
			}
		}
	})
}
