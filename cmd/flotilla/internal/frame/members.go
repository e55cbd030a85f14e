package frame

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// ErrNoMember means that no member has the given name.
var ErrNoMember = errors.New("the mesh has no member")

// FindMember returns the member with this name or ID, and whether it is the node that answers the
// command.
func FindMember(ctx context.Context, r *cli.Remote, name string) (found admin.MemberStatus, isServer bool, err error) {
	s, err := r.Client().Status(ctx)
	if err != nil {
		return found, false, err
	}
	for _, m := range s.Members {
		if m.Name == name || m.ID == name {
			return m, m.ID == s.Node.ID, nil
		}
	}
	return found, false, fmt.Errorf("%w named %s", ErrNoMember, name)
}
