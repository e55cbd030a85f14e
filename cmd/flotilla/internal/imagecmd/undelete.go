package imagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// UndeleteCommand builds the command "undelete".
func UndeleteCommand() *cobra.Command {
	var r cli.Remote
	var asJSON, all, dryRun bool
	var since time.Duration
	c := &cobra.Command{
		Use:   "undelete IMAGE",
		Short: "Restore deleted images and tags",
		Long: `Undo a deletion, whether it was made by rm, a client or the retention rules.

  NAME@DIGEST   a deleted image, with its tags, platforms and signatures, or a deleted blob
  NAME:TAG      a deleted tag, and its image if that was deleted too
  NAME:PATTERN  the deleted tags that match
  --all NAME    all that was deleted from the repository recently

Tags keep their age, and a tag that has been set again stays as it is. An image can be
restored for a day, or as long as flotilla settings set keep-deleted says, and not
after flotilla gc --deleted. With --dry-run the command lists what would be restored.`,
		Example: `  flotilla undelete team/app:prod
  flotilla undelete --all --since 2h team/app --dry-run`,
		Args: cli.OneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			q, err := parseUndeleteArgument(c.Context(), &r, args[0], all)
			if err != nil {
				return err
			}
			if since < 0 {
				return cli.NewUsageError(errors.New("--since must not be negative"))
			} else if since > 0 {
				q.Since = time.Now().Add(-since)
			}
			if dryRun {
				preview, err := r.Client().PreviewUndelete(c.Context(), q)
				if err != nil {
					return err
				}
				defer fmt.Fprintln(c.ErrOrStderr(), cli.DryRunNote)
				return cli.PrintResult(c, asJSON, preview, printUndeletion(true))
			}
			done, err := undeleteAll(c.Context(), &r, q)
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, done, printUndeletion(false))
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&all, "all", false, "restore all that was deleted from the named repository")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "only list what would be restored")
	cli.AddDurationFlag(c.Flags(), &since, "since", 0, "only what was deleted within this time; with --all the default is keep-deleted")
	return c
}

func parseUndeleteArgument(ctx context.Context, r *cli.Remote, arg string, all bool) (q admin.UndeleteQuery, _ error) {
	if name, tag, _ := frame.CutTag(arg); strings.Contains(tag, "*") && !strings.Contains(arg, "@") {
		arg = name
		q.Reference = tag
	}
	i, err := frame.ParseImage(ctx, r, arg, frame.ToChange)
	if err != nil {
		return q, err
	}
	q.Repository = i.Repo
	if i.HasRef {
		q.Reference = i.Ref.String()
	}
	switch {
	case all && q.Reference != "":
		return q, cli.NewUsageError(errors.New("--all takes a repository, without a tag or a digest"))
	case !all && q.Reference == "":
		return q, cli.NewUsageError(fmt.Errorf("specify a tag or a digest of %s, or --all; flotilla undelete --all %[1]s --dry-run lists what was deleted", i.Repo))
	}
	return q, nil
}

// canUndeleteTag reports whether i names a deleted tag that undelete would bring back. An error counts as no,
// because the account may lack the right to ask.
func canUndeleteTag(ctx context.Context, r *cli.Remote, i frame.ImageName) bool {
	if i.Ref.Tag == "" {
		return false
	}
	preview, err := r.Client().PreviewUndelete(ctx, admin.UndeleteQuery{Repository: i.Repo, Reference: i.Ref.Tag})
	return err == nil && len(preview.Images) > 0
}

// undeleteAll repeats the request until everything has returned, because one transaction is limited.
func undeleteAll(ctx context.Context, r *cli.Remote, q admin.UndeleteQuery) (all admin.Undeletion, err error) {
	if all, err = r.Client().Undelete(ctx, q); err != nil {
		return all, err
	}
	for all.More {
		next, err := r.Client().Undelete(ctx, q)
		if err != nil {
			return all, fmt.Errorf("%s were restored; repeat the command for the rest: %w", cli.Pluralize(len(all.Images), "image"), err)
		}
		all.Images = append(all.Images, next.Images...)
		all.Gone = next.Gone
		all.More = next.More
	}
	return all, nil
}

func printUndeletion(isPreview bool) func(io.Writer, admin.Undeletion) error {
	verb, lastHeading := "restored", ""
	if isPreview {
		verb, lastHeading = "would restore", "\tKEPT UNTIL"
	}
	return func(out io.Writer, u admin.Undeletion) error {
		w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		if len(u.Images) == 0 {
			fmt.Fprintf(w, "%s has nothing to restore; for tags that were deleted earlier, use a longer --since\n", u.Repository)
		} else {
			fmt.Fprintf(w, "%s in %s:\nIMAGE\tTAGS\tPLATFORMS\tATTACHMENTS\tDELETED%s\n", verb, u.Repository, lastHeading)
		}
		for _, image := range u.Images {
			tags := cmp.Or(cli.ListFirstNames(image.Tags, len(image.Tags)), "-")
			if image.Blob {
				tags = "(blob)"
			}
			fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s", cli.ShortDigest(image.Digest), tags, image.Platforms, image.Attachments, cli.FormatLocalTime(image.Deleted))
			if isPreview {
				fmt.Fprint(w, "\t"+cli.FormatLocalTime(image.Until))
			}
			fmt.Fprintln(w)
		}
		if u.More {
			fmt.Fprintln(w, "and more")
		}
		for _, tag := range u.Refused {
			fmt.Fprintf(w, "%s stays deleted: %s\n", tag.Name, tag.Reason)
		}
		if len(u.Gone) > 0 {
			fmt.Fprintf(w, "the images of these tags are gone: %s\n", cli.ListFirstNames(u.Gone, len(u.Gone)))
		}
		return w.Flush()
	}
}
