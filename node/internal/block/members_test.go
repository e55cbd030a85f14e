package block

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestMemberIsAskedOnlyUntilItHasConfirmed(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	c := &Confirmations{
		ListOthers: func() ([]metadata.Member, []string) {
			return []metadata.Member{{ID: "1", Name: "n3"}, {ID: "2", Name: "n2"}, {ID: "3", Name: "n1"}}, []string{"2"}
		},
		HasApplied: func(context.Context, string, uint64) bool {
			requests.Add(1)
			return true
		},
	}
	for range 2 {
		if got := c.ListUnconfirmed(t.Context(), 7); !slices.Equal(got, []string{"n1", "n3"}) || requests.Load() != 1 {
			t.Errorf("%q are unconfirmed after %d requests; want n1 and n3, which are down, after 1", got, requests.Load())
		}
	}
}
