package fleetcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// BlockCommand builds the command "block".
func BlockCommand() *cobra.Command {
	list := frame.ReportCommand(&cobra.Command{
		Use:   "list",
		Short: "List the blocked images, where they still run, and which nodes and sites may still serve them",
		Long:  "List the blocked images. The command exits with 1 while a member or a site has not\nconfirmed one, or a site has a block that this mesh has lost, as after a restore.\nRUNNING AT counts the sites whose pods still run the image. That does not change the\nexit code, but makes flotilla status --fail-on warning fail.\nIn the column BY, \"operator\" is someone who used the mesh's secret instead of an account.",
	}, (*client.Client).Blocks, printBlocks, func(list admin.BlockList) error {
		if len(list.Unconfirmed) > 0 {
			return fmt.Errorf("%s may still serve a blocked image", cli.Pluralize(len(list.Unconfirmed), "site"))
		}
		if n := len(list.UnconfirmedMembers); n > 0 {
			return fmt.Errorf("%s may still serve a blocked image", cli.Pluralize(n, "member"))
		}
		if len(list.Lost) > 0 {
			return fmt.Errorf("this mesh has lost %s that sites still enforce: repeat flotilla block add, or run flotilla block remove", cli.Pluralize(len(list.Lost), "block"))
		}
		return nil
	})
	c := &cobra.Command{Use: "block", Short: "Keep a bad image from being pulled, here and at all sites", Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(blockAddCommand(), list, blockRemoveCommand())
	return c
}

func blockAddCommand() *cobra.Command {
	var r cli.Remote
	var request admin.NewBlock
	var rollback, isConfirmed, asJSON bool
	c := &cobra.Command{
		Use:   "add NAME@DIGEST --reason TEXT",
		Short: "Block an image in all repositories and at all sites",
		Long: `Block an image with all its platforms, in all repositories and at all sites. Pulls get 403
with the reason, and no tag can be set on it. Nothing is deleted. containerd, which would
then ask a mirrored image's upstream, gets "300 Multiple Choices" instead, and gives up.

With --rollback, each tag of the image is rolled back to its last image that can be pulled,
also at paused sites. This is called a recall. The other tags of a --together pin are rolled
back to the same release. A mirrored tag stays rolled back until its upstream moves it.
Immutable tags do not move. On a terminal, the command asks before it rolls back more than
one release.

Sites whose pin has --images or --newest also get the last release that can be pulled, while the block lasts.`,
		Example: `  flotilla block add pos/till@sha256:9c56cc51b374 --reason 'corrupts receipts' --rollback`,
		Args:    cli.OneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			image, err := frame.ParseImage(c.Context(), &r, args[0], frame.ToChange)
			switch {
			case err != nil:
				return err
			case image.Ref.Digest == "": // a repeated command would block the image that the tag has returned to
				return cli.NewUsageError(fmt.Errorf("name the image by its digest, which flotilla inspect %s shows", image))
			case request.Reason == "":
				return cli.NewUsageError(errors.New("--reason is required; clients see it when their pull is refused"))
			}
			if image, err = frame.ExpandShortDigest(c.Context(), &r, image); err != nil {
				return err
			}
			request.Repository = image.Repo
			request.Digest = image.Ref.Digest
			if !isConfirmed && !request.DryRun && cli.IsInteractive(c) {
				if err := confirmBlock(c, &r, request, rollback); err != nil {
					return err
				}
			}
			return addBlock(c, &r, request, rollback, asJSON)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&request.Reason, "reason", "", "the `text` that clients see when their pull is refused")
	c.Flags().BoolVar(&rollback, "rollback", false, "also roll back the image's tags to their last images that can be pulled")
	c.Flags().BoolVar(&request.OnlyIndex, "only-index", false, "block only the index of a multi-platform image, and not its platforms, which good images may share")
	c.Flags().BoolVar(&isConfirmed, "yes", false, "do not ask for confirmation if --rollback goes back more than one release, or --only-index unblocks platforms")
	c.Flags().BoolVar(&request.DryRun, "dry-run", false, "show the affected tags, and change nothing")
	return c
}

// confirmBlock asks on the terminal if a recall would go back more than one release, or if the block replaces a wider one.
// It leaves errors to the block itself.
func confirmBlock(c *cobra.Command, r *cli.Remote, request admin.NewBlock, rollback bool) error {
	if !rollback && !request.OnlyIndex {
		return nil
	}
	request.DryRun = true
	preview, err := r.Client().AddBlock(c.Context(), request)
	losses := slices.DeleteFunc(preview.Warnings, func(warning string) bool { return !admin.IsLossWarning(warning) })
	isLongRecall := rollback && slices.ContainsFunc(preview.Changes, func(change admin.ReleaseChange) bool { return change.ReleasesBack > 1 })
	asksOfLosses := len(losses) > 0 && cli.Confirmation{}.PrepareQuestion(c)
	if err != nil || (!isLongRecall && !asksOfLosses) {
		return nil
	}
	cli.PreviewWarnings(c, losses)
	if !isLongRecall {
		return cli.ConfirmOnTerminal(c)
	}
	fmt.Fprintln(c.ErrOrStderr(), "This would roll back more than one release. Without --rollback, the command only blocks the image.")
	if err := frame.PrintReleaseChanges(c.ErrOrStderr(), preview.Changes); err != nil {
		return err
	}
	printFollowing(c.ErrOrStderr(), preview.Following)
	return cli.ConfirmOnTerminal(c)
}

// blockResult is the JSON output of block add.
type blockResult struct {
	admin.BlockChange
	Moved  []admin.Rollback `json:"moved"`
	DryRun bool             `json:"dryRun,omitempty"`
}

// addBlock blocks first, so that no failure of a rollback leaves the image available.
func addBlock(c *cobra.Command, r *cli.Remote, request admin.NewBlock, rollback, asJSON bool) error {
	done, err := r.Client().AddBlock(c.Context(), request)
	if err != nil {
		return err
	}
	result := blockResult{BlockChange: done, Moved: []admin.Rollback{}, DryRun: request.DryRun}
	var errs []error
	if rollback && !request.DryRun {
		for _, moves := range done.GroupRollbacks() {
			if err := r.Client().RollBack(c.Context(), moves[0]); err != nil {
				errs = append(errs, fmt.Errorf("%s:%s: %w", moves[0].Repository, moves[0].Tag, err))
			} else {
				result.Moved = append(result.Moved, moves...)
			}
		}
	}
	result.Fallbacks = slices.DeleteFunc(result.Fallbacks, func(f admin.Fallback) bool {
		return f.Digest == "" && result.movesBack(f.Repository, f.Tag, rollback)
	})
	result.Warnings = append(result.Warnings, result.describeOutages(rollback)...)
	errs = append(errs, cli.PrintResult(c, asJSON, result, printBlockResult), cli.WarnAndCheckPropagation(c, result.Warnings, done.Everywhere))
	return errors.Join(errs...)
}

func (r blockResult) hasMoved(repo, tag string) bool {
	return slices.ContainsFunc(r.Moved, func(m admin.Rollback) bool { return m.Repository == repo && m.Tag == tag })
}

// movesBack is hasMoved, and in a dry run reports whether the blocked tag would have moved.
func (r blockResult) movesBack(repo, tag string, rollback bool) bool {
	canMove := func(t admin.BrokenImage) bool { return t.Repository == repo && t.Tag == tag && t.CanRollBack() }
	return r.hasMoved(repo, tag) || (r.DryRun && rollback && slices.ContainsFunc(r.Tags, canMove))
}

// isUnpinnedVersion reports whether a tag has no earlier image, and no site waits for one.
func isUnpinnedVersion(t admin.BrokenImage) bool {
	return t.Sites == "" && t.LastComplete == "" && t.Remark == ""
}

func (r blockResult) hasRow(repo, tag string) bool {
	return slices.ContainsFunc(r.Changes, func(c admin.ReleaseChange) bool { return c.Repository == repo && c.Tag == tag })
}

// splitChanges returns the rows that are in force, and those that need --rollback.
func (r blockResult) splitChanges() (made, planned []admin.ReleaseChange) {
	for _, c := range r.Changes {
		if c.Tag == "" || r.hasMoved(c.Repository, c.Tag) { // a pin falls back to an earlier version by itself
			made = append(made, c)
		} else {
			planned = append(planned, c)
		}
	}
	return made, planned
}

// printChanges prints the rows that are in force, those that need --rollback, and those of paused sites.
func (r blockResult) printChanges(out io.Writer) error {
	made, planned := r.splitChanges()
	atPausedSites := "At paused sites:"
	if len(planned) > 0 {
		atPausedSites = "Then, at paused sites:"
	}
	for _, table := range []struct {
		heading string
		rows    []admin.ReleaseChange
	}{{"", made}, {"With --rollback:", planned}, {atPausedSites, r.PausedChanges}} {
		if table.heading != "" && len(table.rows) > 0 {
			fmt.Fprintln(out, table.heading)
		}
		if err := frame.PrintReleaseChanges(out, table.rows); err != nil {
			return err
		}
	}
	if r.DryRun {
		printFollowing(out, r.Following)
	}
	return nil
}

func printBlockResult(out io.Writer, result blockResult) error {
	b := result.Block
	verb := "is"
	parts := ""
	if result.DryRun {
		verb = "would be"
	}
	if len(b.Parts) > 0 {
		parts = ", with the " + cli.Pluralize(len(b.Parts), "image") + " in its index"
	}
	fmt.Fprintf(out, "%s %s blocked in all repositories%s\n", cli.ShortDigest(b.Digest), verb, parts)
	for _, t := range result.Tags {
		fmt.Fprintln(out, result.describeTag(t, verb))
		if t.Remark != "" && t.Restriction == "" {
			fmt.Fprintf(out, "  %s\n", t.Remark)
		}
	}
	for _, move := range result.Together {
		if result.hasRow(move.Repository, move.Tag) {
			continue
		}
		if result.hasMoved(move.Repository, move.Tag) {
			fmt.Fprintf(out, "%s:%s was rolled back to %s, because it is in the same --together pin\n", move.Repository, move.Tag, cli.ShortDigest(move.To))
		} else {
			printPlannedTogether(out, move)
		}
	}
	for _, line := range result.describeFallbacks() {
		fmt.Fprintln(out, line)
	}
	if err := result.printChanges(out); err != nil {
		return err
	}
	_, err := fmt.Fprintln(out, "The block does not remove the image from Kubernetes nodes.\n"+
		"flotilla block list shows the sites that have not confirmed the block.")
	return err
}

// describeTag says what the block does to the tag t. verb is "is", or "would be" in a dry run.
func (r blockResult) describeTag(t admin.BrokenImage, verb string) string {
	name := t.Repository + ":" + t.Tag
	if t.Digest != r.Block.Digest {
		name += ", which shares a platform's image with it,"
	}
	switch {
	case r.hasMoved(t.Repository, t.Tag):
		return fmt.Sprintf("%s was rolled back to %s", name, cli.ShortDigest(t.LastComplete))
	case t.CanRollBack():
		return fmt.Sprintf("%s %s blocked; --rollback rolls it back to %s", name, verb, cli.ShortDigest(t.LastComplete))
	case len(r.listSitesWithOtherVersion(t)) > 0, isUnpinnedVersion(t):
		return fmt.Sprintf("%s %s blocked", name, verb)
	default:
		return fmt.Sprintf("%s %s blocked, and cannot be rolled back (%s)", name, verb, cmp.Or(t.Restriction, "it has no good earlier image"))
	}
}

func printBlocks(out io.Writer, list admin.BlockList) error {
	if len(list.Blocks)+len(list.Lost)+len(list.Running) == 0 {
		_, err := fmt.Fprintln(out, "no image is blocked")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "DIGEST\tREPOSITORY\tADDED\tBY\tSITES CONFIRMED\tREASON\tRUNNING AT")
	for _, b := range list.Blocks {
		sites := "-"
		if b.Sites.Total > 0 {
			sites = fmt.Sprintf("%d of %d", b.Sites.Confirmed, b.Sites.Total)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", cli.ShortDigest(b.Digest), cmp.Or(b.Repository, "-"), cli.FormatLocalTime(b.Added), cmp.Or(b.From, b.By, "-"), sites, b.Reason, b.RunningAt)
	}
	for _, b := range list.Lost {
		fmt.Fprintf(w, "%s\t-\t%s\tlost here\tkept by %d, such as %s\t%s\t-\n", cli.ShortDigest(b.Digest), cli.FormatLocalTime(b.Added), b.Sites, b.Site, b.Reason)
	}
	if text := list.ExplainUnknownRuns(); text != "" {
		fmt.Fprintln(w, text)
	}
	if text := list.Indirect.DescribeConfirmations(); text != "" {
		fmt.Fprintln(w, text)
	}
	printRunningBlocked(w, list)
	if len(list.PinnedTags) > 0 {
		fmt.Fprintln(w, "\nBLOCKED TAGS THAT ARE PINNED FOR SITES")
	}
	for _, name := range list.PinnedTags {
		fmt.Fprintln(w, name)
	}
	if len(list.UnconfirmedMembers)+len(list.Unconfirmed) > 0 {
		fmt.Fprintln(w, "\nNOT CONFIRMED\tSTATE\tDETAILS")
	}
	for _, name := range list.UnconfirmedMembers {
		fmt.Fprintf(w, "%s\tmember\tthis node of the mesh is down, unreachable or lagging, and may still serve the image\n", name)
	}
	printLackingSites(w, list.Unconfirmed)
	if len(list.AwaitingReplacement) > 0 {
		fmt.Fprintln(w, "\nREPLACEMENT NOT SERVED YET\tSTATE\tDETAILS")
	}
	printLackingSites(w, list.AwaitingReplacement)
	for _, text := range list.Warnings {
		fmt.Fprintln(w, text)
	}
	return w.Flush()
}

// printRunningBlocked names the machines of this mesh, and the sites, that run a blocked image.
func printRunningBlocked(w io.Writer, list admin.BlockList) {
	var places []admin.LackingSite
	for _, b := range list.Blocks {
		if at := b.RunningAt; at.Here {
			details := cli.ShortDigest(b.Digest) + admin.DescribePods(at.Pods)
			places = append(places, admin.LackingSite{Name: strings.Join(at.Machines, ","), State: "machine", Why: details})
		}
	}
	for _, site := range list.Running {
		details := site.DescribeImages() + "; reported " + cli.FormatTimestamp(site.Reported)
		places = append(places, admin.LackingSite{Name: site.Name, State: site.State, Why: details})
	}
	if len(places) > 0 {
		fmt.Fprintln(w, "\nSTILL RUNNING AT\tSTATE\tBLOCKED IMAGES")
	}
	printLackingSites(w, places)
}

func printLackingSites(w io.Writer, sites []admin.LackingSite) {
	const maxSites = 100
	for _, site := range sites[:min(len(sites), maxSites)] {
		fmt.Fprintf(w, "%s\t%s\t%s\n", site.Name, site.State, site.Why)
	}
	if more := len(sites) - maxSites; more > 0 {
		fmt.Fprintf(w, "and %d more; --json names all\n", more)
	}
}

func blockRemoveCommand() *cobra.Command {
	return frame.Remover[cli.Change]{
		Noun: "block of",
		Name: func(c *cobra.Command, r *cli.Remote, args []string) (string, error) {
			name, err := frame.StripImageHost(c.Context(), r, args[0], frame.ToChange)
			if err != nil {
				return "", err
			}
			return findBlockedDigest(c.Context(), r.Client(), name[strings.IndexByte(name, '@')+1:])
		},
		Send: func(mesh *client.Client, ctx context.Context, name string) (cli.Change, error) {
			done, err := mesh.RemoveBlock(ctx, digest.Digest(name))
			return cli.Change{Everywhere: done.Everywhere, Warnings: done.Warnings}, err
		},
	}.BuildCommand(&cobra.Command{
		Use:   "remove [NAME@]DIGEST",
		Short: "Unblock an image",
		Long: `Unblock an image, so that it can be pulled again. Tags that --rollback has rolled back keep
their earlier image; move them forward with flotilla tag. The command names such tags if they
are pinned for sites. Mirrored tags follow their upstream again.`,
		Args: cli.OneArgument("image"),
	})
}

// findBlockedDigest expands a short digest among the blocks, because the mesh need not have their images.
func findBlockedDigest(ctx context.Context, mesh *client.Client, prefix string) (found string, err error) {
	wanted, err := frame.ImageName{}.WithDigest(prefix)
	if err != nil {
		return "", err
	}
	list, err := mesh.Blocks(ctx)
	for _, b := range list.Lost {
		list.Blocks = append(list.Blocks, admin.Block{Block: b.Block})
	}
	for _, b := range list.Blocks {
		if !wanted.MatchesDigest(b.Digest) {
			continue
		}
		if found != "" && found != b.Digest.String() {
			return "", fmt.Errorf("several blocked digests begin with %s: give more digits", prefix)
		}
		found = b.Digest.String()
	}
	if err == nil && found == "" {
		err = fmt.Errorf("there is no block of %s; flotilla block list shows the blocks", prefix)
	}
	return found, err
}
