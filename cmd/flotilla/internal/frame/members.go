package frame

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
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

// RequireLevel returns an error while a member is below the feature level that a setting needs. A node of an earlier version
// would only warn of the unknown field, and leave the mesh without the restriction.
func RequireLevel(ctx context.Context, mesh *client.Client, level uint32, feature string) error {
	status, err := mesh.Status(ctx)
	if err != nil {
		return err
	}

	var names []string
	for _, m := range status.Members {
		if m.Level != 0 && m.Level < level {
			names = append(names, m.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}

	const maxNames = 10
	return fmt.Errorf("%s needs feature level %d on every member: upgrade %s, or restart without --feature-level",
		feature, level, cli.QuoteIfUnprintable(admin.AbbreviateNames(names, maxNames)))
}
