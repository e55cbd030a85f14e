package metadata

import (
	"errors"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ExplainLostQuorum returns an ErrUnavailable that names the lost quorum and wraps err, if err is an ErrUnavailable,
// this node knows no leader, and gossip shows too few voters to elect one. Otherwise it returns err.
func (c *Catalog) ExplainLostQuorum(err error) error {
	if !errors.Is(err, oci.ErrUnavailable) || c.leader() != "" {
		return err
	}

	voters, _ := c.votersAndNonVoters()
	up := 0
	for _, id := range c.cfg.Alive() {
		if slices.Contains(voters, id) {
			up++
		}
	}
	if len(voters) == 0 || up > len(voters)/2 {
		return err
	}

	return oci.ErrUnavailable.Because("quorum lost, so the mesh is read-only (voters up: %d of %d, needed: %d); flotilla status shows the next step",
		up, len(voters), len(voters)/2+1).Wrap(err)
}
