package fleetcmd

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// requireImagesThatReplaceOthers returns an error if the list of p takes tags from sites, and names an image that the
// mesh lacks. The sites would delete the old version of a service, and get no new one.
func requireImagesThatReplaceOthers(c *cobra.Command, mesh *client.Client, p admin.SitePin) error {
	if p.Names == "" {
		return nil
	}

	losses, err := mesh.PreviewSiteLosses(c.Context(), admin.SiteProposal{AddPin: &p})
	if err != nil || losses.Sites == 0 {
		return err
	}

	checked, err := mesh.CheckImages(c.Context(), p.Names)
	if err != nil {
		return err
	}

	// A block must not hold up the release of the list's other images.
	absent := slices.DeleteFunc(checked.Unavailable, func(image admin.UnavailableImage) bool { return image.IsBlocked })
	return refuseUnavailableImages(c, absent)
}
