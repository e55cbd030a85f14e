package upstreamcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/metadata"
)

// checkMinAgeSupported is frame.RequireLevel for an edit that may have a minimum age.
func checkMinAgeSupported(ctx context.Context, mesh *client.Client, edit admin.UpstreamEdit) error {
	if edit.MinAge == nil || *edit.MinAge == 0 {
		return nil
	}
	return frame.RequireLevel(ctx, mesh, metadata.LevelWaiting, "a minimum age")
}

func upstreamAdmitCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "admit NAME@DIGEST",
		Short: "Serve an image now, although it has not reached the minimum age",
		Long: `Serve an image now, although it has not reached the --min-age of its upstream. All tags of
the repository that wait for this digest get the image, if the upstream still names it.
flotilla upstream list shows the digests. A blocked image cannot be admitted.`,
		Example: `  flotilla upstream admit docker.io/library/nginx@sha256:4c0fdaa8b634`,
		Args:    cli.OneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			image, err := frame.ParseImage(c.Context(), &r, args[0], frame.ToChange)
			if err != nil {
				return err
			}
			if image.Ref.Digest == "" {
				return cli.NewUsageError(errors.New("name the image as NAME@DIGEST, because its tag may move again; flotilla upstream list shows the digest"))
			}

			d, err := completeWaitingDigest(c.Context(), r.Client(), image)
			if err != nil {
				return err
			}
			done, err := r.Client().AdmitImage(c.Context(), image.Repo, d)
			if err != nil {
				return err
			}
			return reportAdmission(c, asJSON, done)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// minAdmittedDigits is the length of the digests that tables print. Somebody who can push could make up a shorter one.
const minAdmittedDigits = 12

// completeWaitingDigest returns the whole digest of the waiting image that a short one names.
func completeWaitingDigest(ctx context.Context, mesh *client.Client, image frame.ImageName) (found digest.Digest, _ error) {
	if image.Ref.Digest.Validate() == nil {
		return image.Ref.Digest, nil
	}
	if len(image.Ref.Digest.Encoded()) < minAdmittedDigits {
		return "", cli.NewUsageError(fmt.Errorf("the digest needs at least %d digits", minAdmittedDigits))
	}

	list, err := mesh.Upstreams(ctx)
	if err != nil {
		return "", err
	}
	for _, t := range listWaitingTags(list) {
		if !image.MatchesDigest(t.Digest) || t.Digest == found {
			continue
		}
		if found != "" {
			return "", fmt.Errorf("several waiting images begin with %s: give the whole digest", image.Ref.Digest)
		}
		found = t.Digest
	}

	if found == "" {
		return "", fmt.Errorf("no tag waits for the image %s: flotilla upstream list shows what waits", image.Ref.Digest)
	}
	return found, nil
}

// reportAdmission prints the tags that have got the image, and returns an error if there is none.
func reportAdmission(c *cobra.Command, asJSON bool, done admin.ImageAdmission) error {
	err := cli.PrintResult(c, asJSON, done, func(out io.Writer, _ admin.ImageAdmission) (err error) {
		if len(done.Tags) > 0 {
			_, err = fmt.Fprintf(out, "admitted %s@%s as %s\n", done.Repository, admin.ShortDigest(done.Digest), strings.Join(done.Tags, ", "))
		}
		return err
	})
	err = cmp.Or(err, cli.WarnAndCheckPropagation(c, done.Warnings, done.Everywhere))
	if err == nil && len(done.Tags) == 0 {
		return errors.New("no tag has got the image")
	}
	return err
}

func listWaitingTags(list admin.UpstreamList) (tags []admin.WaitingTag) {
	for _, u := range list.Upstreams {
		tags = append(tags, u.Waiting...)
	}
	return tags
}

// printWaitingTags prints a table after that of the upstreams, if any tag waits.
func printWaitingTags(out io.Writer, list admin.UpstreamList) error {
	tags := listWaitingTags(list)
	if len(tags) == 0 {
		return nil
	}

	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nWAITING TAG\tSERVED IMAGE\tNEW IMAGE\tWAITING SINCE\tUNTIL")
	for _, t := range tags {
		served := "-"
		if t.Served != "" {
			served = admin.ShortDigest(t.Served)
		}
		until := cmp.Or(t.DescribeEnd(time.Now()), cli.FormatLocalTime(t.Until))
		fmt.Fprintf(w, "%s:%s\t%s\t%s\t%s\t%s\n", t.Repository, t.Tag, served, admin.ShortDigest(t.Digest), cli.FormatLocalTime(t.Since), until)
	}
	return w.Flush()
}
