package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// promoteImage implements flotilla tag for a tag in another repository.
func (r *remote) promoteImage(c *cobra.Command, from imageName, repo, tag string, asJSON bool) error {
	done, err := r.Client().Promote(c.Context(), admin.Promotion{From: from.repo, Image: from.ref.String(), Repository: repo, Tag: tag})
	if err != nil {
		return r.explainMissingTag(c.Context(), err, from)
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
