package fleetcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// BrokenCommand builds the command "broken".
func BrokenCommand() *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var rollback, asJSON bool
	c := &cobra.Command{
		Use:   "broken [PATTERN]",
		Short: "List the images that cannot be pulled, and roll back their tags",
		Long: `List the images that cannot be pulled, each tag with the last complete image from its
history. A blob is lost if no member has it. It is unavailable if only a member that
is down may have it; the image works again when that member returns. A layer or platform
that a client has deleted counts as lost. So do the platforms of a tagged index that
was pushed without any of them. An image that only waits for the mesh's bucket is
listed, but its tags are not moved.

With --rollback, the command rolls back these tags to their last complete images, after
it has shown them and asked for confirmation. It does not move a tag that was pushed in
the meantime, an immutable or mirrored tag, or the tag of a signature. flotilla history
shows each move, and flotilla tag undoes it. The tags of a --together pin are rolled back to the
same release.

PATTERN is a name or a pattern, as for flotilla images. Append :TAG or @DIGEST to select
one tag or image.`,
		Example: `  flotilla broken
  flotilla broken 'team/**:latest' --rollback`,
		Args: cli.AtMostOneArgument("pattern"),
		RunE: func(c *cobra.Command, args []string) error {
			if confirm.Yes && !rollback {
				return cli.NewUsageError(errors.New("--yes needs --rollback"))
			}
			filter, err := frame.ParseImageFilter(c.Context(), &r, args, frame.ChooseImageUse(rollback))
			if err != nil {
				return err
			}
			list, err := fetchBrokenImages(c.Context(), &r, filter)
			if err != nil {
				return err
			}
			if !asJSON {
				warnOfBucketLosses(c, &r)
			}
			isUnmatched := len(list.Images) == 0 && !list.Degraded && frame.WarnIfUnmatched(c, &r, filter)
			if isUnmatched && !asJSON {
				return nil
			}
			if rollback {
				return rollBackTags(c, &r, list, confirm, asJSON)
			}

			err = cli.PrintResult(c, asJSON, list, printBrokenWithAdvice)
			if !asJSON && hasLostBlobs(c.Context(), &r, list) {
				fmt.Fprintln(c.OutOrStdout(),
					"flotilla status counts a lost blob until it is pushed again, or until no image has it and flotilla gc --deleted has run.")
			}
			return err
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&rollback, "rollback", false, "roll back the broken tags to their last complete images")
	confirm.AddFlags(c, "do not ask for confirmation")
	return c
}

// hasLostBlobs asks the status if list is empty, because that also counts the lost blobs of deleted images.
func hasLostBlobs(ctx context.Context, r *cli.Remote, list admin.BrokenList) bool {
	if len(list.Images) > 0 {
		return slices.ContainsFunc(list.Images, func(b admin.BrokenImage) bool { return b.Lost > 0 && !b.LacksAllPlatforms })
	}
	status, _ := r.Client().Status(ctx) // the account may not see the status
	return status.Copies.Lost > 0
}

// warnOfBucketLosses names the remedy that comes before those of the list.
func warnOfBucketLosses(c *cobra.Command, r *cli.Remote) {
	bucket, _ := r.Client().BucketStatus(c.Context()) // the account may not see the bucket
	switch {
	case bucket.LostBlobs > 0:
		cli.Warnf(c, "run flotilla bucket save first: it recovers the lost blobs whose objects were only missing for a time")
	case bucket.HasUncheckedLoss:
		cli.Warnf(c, "the bucket has lost an object, so this list may be incomplete: run flotilla bucket save, which checks the others")
	}
}

// fetchBrokenImages returns the broken images that filter selects, sorted by repository and tag.
func fetchBrokenImages(ctx context.Context, r *cli.Remote, filter frame.ImageName) (admin.BrokenList, error) {
	list, err := r.Client().BrokenImages(ctx, filter.Repo)
	list.Images = slices.DeleteFunc(list.Images, func(b admin.BrokenImage) bool {
		isSelected := (b.Tag != "" && b.Tag == filter.Ref.Tag) || filter.MatchesDigest(b.Digest)
		isOmitted := filter.HasRef && !isSelected
		if isOmitted && b.CanRollBack() { // it may still return with a selected tag
			list.Together = append(list.Together, b.ToRollback())
		}
		return isOmitted
	})
	list.Together = listCompanions(list)
	slices.SortStableFunc(list.Images, func(a, b admin.BrokenImage) int {
		return cmp.Or(cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Tag, b.Tag))
	})
	return list, err
}

func printBroken(out io.Writer, list admin.BrokenList) error {
	if list.Degraded {
		fmt.Fprintln(out, "the node is disconnected from the leader; newer images may be missing")
	}
	if len(list.Images) == 0 {
		_, err := fmt.Fprintln(out, "no image is broken")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "REPOSITORY\tTAG\tDIGEST\tLOST BLOBS\tUNAVAILABLE BLOBS\tLAST COMPLETE IMAGE\tREMEDY")
	for _, b := range list.Images {
		last := cli.ShortDigest(b.LastComplete)
		if b.LastComplete != "" {
			last += " until " + cli.FormatLocalTime(b.Replaced)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\t%s\n", b.Repository, cmp.Or(b.Tag, "-"), cli.ShortDigest(b.Digest), b.Lost, b.Unavailable, last, describeRemedy(b))
	}
	for _, b := range list.Images {
		if b.Remark != "" && b.Restriction == "" {
			fmt.Fprintf(w, "%s:%s: %s\n", b.Repository, b.Tag, b.Remark)
		}
		if b.Guess != "" && b.CanRollBack() {
			fmt.Fprintf(w, "%s:%s: %s\n", b.Repository, b.Tag, b.Guess)
		}
	}
	for _, move := range list.Together {
		printPlannedTogether(w, move)
	}
	return w.Flush()
}

func printPlannedTogether(out io.Writer, move admin.Rollback) {
	fmt.Fprintf(out, "%s:%s is in the same --together pin; --rollback rolls it back to %s\n",
		move.Repository, move.Tag, cli.ShortDigest(move.To))
}

// describeRemedy says what makes a broken image's name usable again.
func describeRemedy(b admin.BrokenImage) string {
	push := "push again"
	if b.LacksAllPlatforms {
		push = "push its platforms"
	}
	switch {
	case b.Restriction == admin.RestrictionBucket:
		return "wait for the bucket"
	case b.Restriction == admin.RestrictionMirrored:
		return "pull or sync again (mirrored)"
	case b.Restriction == admin.RestrictionSignature:
		return "sign again"
	case b.Restriction == admin.RestrictionImmutable:
		return push + " (immutable)"
	case b.CanRollBack():
		return push + ", or roll back"
	}
	return push + ", or delete"
}

func printBrokenWithAdvice(out io.Writer, list admin.BrokenList) error {
	if err := printBroken(out, list); err != nil {
		return err
	}
	awaitsBucket := func(b admin.BrokenImage) bool { return b.Restriction == admin.RestrictionBucket }
	if slices.ContainsFunc(list.Images, awaitsBucket) {
		fmt.Fprintln(out, "The mesh's bucket does not supply some blobs now. flotilla status names the cause. If an object stays damaged, push or restore its image.")
	}
	if slices.ContainsFunc(list.Images, func(b admin.BrokenImage) bool { return b.Unavailable > 0 && !awaitsBucket(b) }) {
		fmt.Fprintln(out, "Unavailable blobs are on members that are down, and can be pulled again once those are up.")
	}
	if slices.ContainsFunc(list.Images, func(b admin.BrokenImage) bool { return b.LacksAllPlatforms }) {
		fmt.Fprintln(out, "An index was pushed without its platforms. Copy them with skopeo copy --all; crane and oras skip an index that exists.")
	}
	if moves := slices.Concat(list.GroupRollbacks()...); len(moves) > 0 {
		fmt.Fprintf(out, "Add --rollback to roll back %s.\n", cli.Pluralize(len(moves), "tag"))
	}
	return nil
}

// listCompanions returns the moves of list.Together that belong to a plan of list.Images, and are not listed there. Each
// page of a list names all tags of its plans, so the same move may occur several times.
func listCompanions(list admin.BrokenList) (companions []admin.Rollback) {
	hasPlan := map[string]bool{}
	isSeen := map[admin.Rollback]bool{}
	for _, b := range list.Images {
		if b.CanRollBack() && b.Plan != "" {
			hasPlan[b.Plan] = true
			isSeen[b.ToRollback()] = true
		}
	}
	for _, move := range list.Together {
		if hasPlan[move.Plan] && !isSeen[move] {
			companions = append(companions, move)
			isSeen[move] = true
		}
	}
	return companions
}

// rollbackResult is the JSON output of broken --rollback.
type rollbackResult struct {
	admin.BrokenList                  // as it was before the moves
	Moved            []admin.Rollback `json:"moved"`
}

// rollBackTags prints list and, after confirmation, moves each eligible tag back to its last complete image.
// A tag that has changed since the list was fetched is reported as an error, and the remaining tags are still
// moved.
func rollBackTags(c *cobra.Command, r *cli.Remote, list admin.BrokenList, confirm cli.Confirmation, asJSON bool) error {
	out := cli.MessageWriter(c, asJSON)
	groups := list.GroupRollbacks()
	moves := slices.Concat(groups...)
	if err := printBroken(out, list); err != nil {
		return err
	}
	if len(moves) > 0 && !confirm.Yes {
		preview := fmt.Sprintf("%s would be rolled back. Clients that pull them would get older images, also after members that are down have returned.", cli.Pluralize(len(moves), "tag"))
		if confirm.DryRun {
			return confirm.StopWithPreview(c, asJSON, preview)
		}
		fmt.Fprintln(out, preview)
		if err := cli.ConfirmOnTerminal(c); err != nil {
			return err
		}
	}
	result := rollbackResult{BrokenList: list, Moved: []admin.Rollback{}}
	var errs []error
	for _, group := range groups {
		move := group[0]
		err := r.Client().RollBack(c.Context(), move)
		if err == nil {
			result.Moved = append(result.Moved, group...)
			continue
		}
		errs = append(errs, fmt.Errorf("%s:%s: %w", move.Repository, move.Tag, err))
		if client.StatusCode(err) != http.StatusConflict {
			break
		}
	}
	return errors.Join(append(errs, cli.PrintResult(c, asJSON, result, printRollbacks))...)
}

func printRollbacks(out io.Writer, result rollbackResult) error {
	for _, move := range result.Moved {
		fmt.Fprintf(out, "%s:%s was rolled back from %s to %s\n", move.Repository, move.Tag, cli.ShortDigest(move.From), cli.ShortDigest(move.To))
	}
	left := 0
	for _, b := range result.Images {
		if b.Tag != "" && !slices.Contains(result.Moved, b.ToRollback()) {
			left++
		}
	}
	if left > 0 {
		fmt.Fprintf(out, "not rolled back: %s\n", cli.Pluralize(left, "broken tag"))
	}
	return nil
}
