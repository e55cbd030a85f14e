package fleetcmd

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// requireImagesThatReplaceOthers returns an error if the proposed list takes tags from sites, and names an image that the
// mesh lacks. The sites would delete the old version of a service, and get no new one.
func requireImagesThatReplaceOthers(c *cobra.Command, mesh *client.Client, proposal admin.SiteProposal) error {
	names := proposal.AddPin.Names
	if names == "" {
		return nil
	}

	losses, err := mesh.PreviewSiteLosses(c.Context(), proposal)
	if err != nil || losses.Sites == 0 {
		return err
	}

	checked, err := mesh.CheckImages(c.Context(), names)
	if err != nil {
		return err
	}

	// A block must not hold up the release of the list's other images.
	absent := slices.DeleteFunc(checked.Unavailable, func(image admin.UnavailableImage) bool { return image.IsBlocked })
	return refuseUnavailableImages(c, absent)
}
