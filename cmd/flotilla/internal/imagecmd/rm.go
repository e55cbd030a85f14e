package imagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const rmHelp = `Remove tags, or delete images. The command shows what it would delete, and asks for
confirmation. It then deletes exactly that in one transaction, or nothing.

  NAME:TAG         removes a tag
  NAME:PATTERN     removes the tags that match; * matches any characters
  NAME@DIGEST      deletes an image with all its tags
  --untagged NAME  deletes the images that have no tag, except those that are pinned,
                   running, served at a site or kept for rollbacks
  --all NAME       deletes the repository

After its last tag is removed, an image can still be pulled by digest, and the tag can be
restored unless it is mirrored: see flotilla history. flotilla gc --keep-untagged sets how
long such images are kept.

An image is deleted with its platforms, signatures, SBOMs and other attachments, unless
they have a tag of their own or belong to another image. A manifest cannot be deleted
while an index lists it, and immutable tags cannot be removed. flotilla undelete undoes a
deletion, by default for a day.`

type rmOptions struct {
	cli.Confirmation
	asJSON                   bool
	untagged, all, inBatches bool
	olderThan                cli.DayDuration
	hasOlderThan             bool
}

// RmCommand builds the command "rm".
func RmCommand() *cobra.Command {
	var r cli.Remote
	var opts rmOptions
	c := &cobra.Command{
		Use:   "rm IMAGE...",
		Short: "Remove tags, or delete images or repositories",
		Long:  rmHelp,
		Example: `  flotilla rm team/app:1.3
  flotilla rm 'team/app:pr-*'
  flotilla rm --untagged --older-than 7d team/app`,
		Args: func(c *cobra.Command, args []string) error {
			opts.hasOlderThan = c.Flags().Changed("older-than")
			switch {
			case len(args) == 0:
				return cli.NewUsageError(fmt.Errorf("%s needs an image, as NAME:TAG or NAME@DIGEST", c.CommandPath()))
			case opts.all && opts.untagged:
				return cli.NewUsageError(errors.New("--all includes --untagged; give one of them"))
			case opts.hasOlderThan && (!opts.untagged || opts.olderThan < 0):
				return cli.NewUsageError(errors.New("--older-than needs --untagged, and must not be negative"))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error { return runRemoval(c, &r, args, opts) },
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &opts.asJSON)
	opts.AddFlags(c, "do not ask for confirmation")
	c.Flags().BoolVar(&opts.untagged, "untagged", false, "delete the images without a tag from the named repositories")
	c.Flags().Var(&opts.olderThan, "older-than", "with --untagged: only images that have had no tag for this long; by default, only those pushed by digest in the last hour stay")
	c.Flags().BoolVar(&opts.all, "all", false, "delete the named repositories, with all their tags and images")
	c.Flags().BoolVar(&opts.inBatches, "in-batches", false, "allow several transactions, for more than 10,000 tags and manifests")
	return c
}

// removal is the plan for one argument of rm. Its exported fields are the JSON output.
type removal struct {
	Image     string          `json:"image"`
	Digest    digest.Digest   `json:"digest"`              // empty unless the argument names one tag or image
	Tags      []string        `json:"tags"`                // tags that are removed
	Manifests []digest.Digest `json:"manifests,omitempty"` // other manifests that are deleted, parents first
	Bytes     int64           `json:"bytes,omitempty"`     // see admin.DeletionResult

	EarlierReleases admin.EarlierReleases `json:"earlierReleases,omitzero"` // the part of Bytes that pins kept for rollbacks

	Spared      []admin.SparedImage `json:"spared,omitempty"` // see admin.DeletionResult
	SparedCount int                 `json:"sparedCount,omitempty"`

	target  admin.DeletionTarget
	result  admin.DeletionResult
	image   frame.ImageName    // zero unless the argument names one tag or image
	outline admin.ImageOutline // of image
}

func imageByTag(repo, tag string) frame.ImageName {
	return frame.ImageName{Repo: repo, Ref: oci.Reference{Tag: tag}, HasRef: true}
}

func imageByDigest(repo string, d digest.Digest) frame.ImageName {
	return frame.ImageName{Repo: repo, Ref: oci.Reference{Digest: d}, HasRef: true}
}

// runRemoval previews the deletion of args, and carries it out once it is confirmed.
func runRemoval(c *cobra.Command, r *cli.Remote, args []string, opts rmOptions) error {
	all, err := resolveRemovals(c.Context(), r, args, opts)
	if err != nil {
		return err
	}
	request := admin.DeletionRequest{InBatches: opts.inBatches}
	for _, one := range all {
		request.Targets = append(request.Targets, one.target)
	}
	preview, err := r.Client().Delete(c.Context(), request)
	if err != nil {
		return err
	} else if len(preview.Results) != len(all) {
		return errors.New("the node's preview does not match the request; no changes made")
	}
	for i, result := range preview.Results {
		one := &all[i]
		one.result = result
		one.Digest = result.Digest
		one.Tags = append([]string{}, result.Tags...)
		one.Manifests = result.Manifests
		one.Bytes = result.Bytes
		one.EarlierReleases = result.EarlierReleases
		one.Spared = result.Spared
		one.SparedCount = result.SparedCount
	}
	if preview.Transactions > 1 && !opts.inBatches && !opts.DryRun {
		printPreview(c, all, preview, false)
		return errors.New("this is too much for one transaction, and no changes were made; add --in-batches, or select less")
	}
	if proceed, err := previewAndConfirmRemovals(c, all, preview, opts); !proceed {
		return err
	}
	request.Plan = preview.Plan
	done, err := r.Client().Delete(c.Context(), request)
	if err != nil {
		return explainInterruptedRemoval(err, preview.Transactions)
	}
	for i := range min(len(all), len(done.Results)) {
		all[i].result.StaysListed = done.Results[i].StaysListed
	}
	return cli.PrintResult(c, opts.asJSON, all, printRemoved)
}

// explainInterruptedRemoval adds to err what may have been deleted, unless the node has answered.
func explainInterruptedRemoval(err error, transactions int) error {
	if client.StatusCode(err) != 0 {
		return err
	}
	outcome := "either everything or nothing was deleted"
	if transactions > 1 {
		outcome = "some batches may have been deleted"
	}
	return fmt.Errorf("the node did not confirm the deletion: %w; %s, and --dry-run shows what is left", err, outcome)
}

// previewAndConfirmRemovals prints the planned removals, asks for confirmation if needed, and reports whether
// to carry them out.
func previewAndConfirmRemovals(c *cobra.Command, all []removal, preview admin.Deletion, opts rmOptions) (proceed bool, err error) {
	printPreview(c, all, preview, opts.Yes)
	if opts.DryRun {
		return false, cmp.Or(cli.PrintResult(c, opts.asJSON, all, cli.PrintNothing), cli.ErrNotConfirmed)
	}
	if !opts.Yes && slices.ContainsFunc(all, removal.changesSomething) {
		err = cli.ConfirmOnTerminal(c)
	}
	return err == nil, err
}

// resolveRemovals resolves the arguments, without duplicates.
func resolveRemovals(ctx context.Context, r *cli.Remote, args []string, opts rmOptions) (all []removal, err error) {
	isNamed := map[admin.DeletionTarget]bool{}
	for _, arg := range args {
		var one removal
		if name, tag, _ := frame.CutTag(arg); opts.all || opts.untagged {
			one, err = resolveBulkRemoval(ctx, r, arg, arg, "", opts)
		} else if strings.Contains(tag, "*") && !strings.Contains(arg, "@") {
			one, err = resolveBulkRemoval(ctx, r, arg, name, tag, opts)
		} else {
			one, err = resolveRemoval(ctx, r, arg)
		}
		if err != nil {
			return nil, err
		}
		if !isNamed[one.target] {
			isNamed[one.target] = true
			all = append(all, one)
		}
	}
	return slices.DeleteFunc(all, func(one removal) bool { // a tag is removed with its image anyway
		return one.image.Ref.Tag != "" && isNamed[admin.DeletionTarget{Repository: one.image.Repo, Digest: one.Digest.String()}]
	}), nil
}

// resolveBulkRemoval resolves an argument that selects several tags or images of one repository, by
// tagPattern or by the --all or --untagged option.
func resolveBulkRemoval(ctx context.Context, r *cli.Remote, arg, repo, tagPattern string, opts rmOptions) (removal, error) {
	if strings.Contains(repo, "*") {
		return removal{}, cli.NewUsageError(fmt.Errorf("%s: name each repository, because only a tag may be a pattern; flotilla images lists them", arg))
	}
	i, err := frame.ParseImage(ctx, r, repo, frame.ToChange)
	if err != nil {
		return removal{}, err
	}
	if i.HasRef {
		return removal{}, cli.NewUsageError(fmt.Errorf("%s must be a repository here, without a tag or a digest", repo))
	}
	if tagPattern != "" {
		if err := oci.CheckTagPattern(tagPattern); err != nil {
			return removal{}, cli.NewUsageError(fmt.Errorf("%s: %w", arg, err))
		}
	}
	one := removal{Image: arg, target: admin.DeletionTarget{Repository: i.Repo, Tag: tagPattern, Untagged: opts.untagged, All: opts.all}}
	if opts.hasOlderThan {
		one.target.OlderThan = opts.olderThan.String()
	}
	return one, nil
}

// resolveRemoval resolves one NAME:TAG or NAME@DIGEST argument to the digest and tags that rm would
// remove. It fails if one of those tags is immutable.
func resolveRemoval(ctx context.Context, r *cli.Remote, arg string) (removal, error) {
	i, err := frame.ParseImage(ctx, r, arg, frame.ToChange)
	if err != nil {
		return removal{}, err
	}
	if !i.HasRef {
		hint := ""
		if _, _, err := frame.FindMember(ctx, r, arg); err == nil {
			hint = "; to remove the node of that name, use flotilla remove"
		}
		return removal{}, cli.NewUsageError(fmt.Errorf("specify a tag of %s, such as %[1]s:latest; flotilla tags %[1]s lists them, and --all deletes the repository%s", i.Repo, hint))
	}
	o, err := frame.FetchOutline(ctx, r, i)
	if err != nil {
		return removal{}, frame.ExplainMissingTag(ctx, r, err, i)
	}
	if i.TagWithDigest != "" && !slices.Contains(o.Tags, i.TagWithDigest) {
		return removal{}, fmt.Errorf("%s:%s is not %s; name either the tag or the digest", i.Repo, i.TagWithDigest, cli.ShortDigest(o.Digest))
	}
	one := removal{Image: arg, Digest: o.Digest, Tags: append([]string{}, o.Tags...), image: imageByDigest(i.Repo, o.Digest), outline: o}
	one.target = admin.DeletionTarget{Repository: i.Repo, Digest: o.Digest.String()}
	if i.Ref.Tag != "" {
		one.image = imageByTag(i.Repo, i.Ref.Tag)
		one.Tags = []string{i.Ref.Tag}
		one.target = admin.DeletionTarget{Repository: i.Repo, Tag: i.Ref.Tag}
	}
	for _, tag := range one.Tags {
		if slices.Contains(o.Immutable, tag) {
			return removal{}, fmt.Errorf("%s: tag %s is immutable; no changes made", arg, tag)
		}
	}
	return one, nil
}
