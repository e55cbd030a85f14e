package imagecmd

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// promoteImage implements flotilla tag for a tag in another repository.
func promoteImage(c *cobra.Command, r *cli.Remote, from frame.ImageName, repo, tag string, asJSON bool) error {
	done, err := r.Client().Promote(c.Context(), admin.Promotion{From: from.Repo, Image: from.Ref.String(), Repository: repo, Tag: tag})
	if err != nil {
		return frame.ExplainMissingTag(c.Context(), r, err, from)
	}
	cli.PrintWarnings(c, done.Warnings)
	return cli.PrintResult(c, asJSON, done, func(out io.Writer, done admin.Promoted) error {
		parts := cli.Pluralize(done.Attachments, "attachment")
		if done.Platforms > 0 {
			parts = cli.Pluralize(done.Platforms, "platform") + " and " + parts
		}
		_, err := fmt.Fprintf(out, "%s:%s is now %s, with %s\n", done.Repository, done.Tag, done.Digest, parts)
		return err
	})
}
