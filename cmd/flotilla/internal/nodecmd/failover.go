package nodecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

const (
	failoverPollInterval = 500 * time.Millisecond
	// failoverTimeout is longer than a request lives, so that the command outlasts it.
	failoverTimeout = 2 * time.Minute
	// damageTimeout limits the search for broken images, which checks every image.
	damageTimeout = 20 * time.Second
)

// failoverResult is the JSON output of `flotilla failover`.
type failoverResult struct {
	admin.Failover
	// Broken has the images that the survivors cannot serve. It is null if they were not all checked.
	Broken []admin.BrokenImage `json:"broken"`
	// HeldSites names the sites that wait for flotilla edge resume.
	HeldSites []string `json:"heldSites,omitempty"`
	// NeedsSaver says that the mesh has a bucket, on which it does not rely until its next save.
	NeedsSaver bool `json:"needsSaver,omitempty"`
}

// failoverCommand holds the flags of the command "failover".
type failoverCommand struct {
	remote  cli.Remote
	confirm cli.Confirmation
	zone    string
	without []string
	asJSON  bool
}

// FailoverCommand builds the command "failover".
func FailoverCommand() *cobra.Command {
	var f failoverCommand
	c := &cobra.Command{
		Use:   "failover --to ZONE",
		Short: "Let a surviving zone take over from a lost one",
		Long: `Let a surviving zone take over after the zone with the quorum is lost. Run this command
once, on any surviving node. It needs the mesh's secret. The survivors keep serving pulls,
and accept pushes again after about 20 seconds.

First make sure that the lost nodes are switched off. If they are only disconnected, they
keep accepting pushes, which the survivors will lack.

The lost nodes are removed from the mesh. To bring them back, start them. The full
procedure is in docs/guides/operate/failover.md.`,
		Example: `  flotilla failover --to b
  flotilla failover --to b --without b3 --yes`,
		RunE: func(c *cobra.Command, _ []string) error { return f.run(c) },
	}
	f.remote.AddFlags(c)
	cli.AddJSONFlag(c, &f.asJSON)
	c.Flags().StringVar(&f.zone, "to", "", "the surviving zone that takes over")
	c.Flags().StringSliceVar(&f.without, "without", nil, "nodes that are lost although their zone survives, or the nodes of several lost zones")
	f.confirm.AddFlags(c, "fail over without asking; the lost nodes must be switched off")
	return c
}

func (f *failoverCommand) run(c *cobra.Command) error {
	if f.zone == "" {
		return cli.NewUsageError(errors.New("--to is required: the surviving zone that takes over"))
	}

	mesh := f.remote.Client()
	state, err := mesh.Failover(c.Context(), f.zone, f.without)
	if err != nil {
		return err
	}

	messages := cli.MessageWriter(c, f.asJSON)
	switch state.State {
	case admin.FailoverPossible:
		if err := f.previewAndStart(c, state); err != nil {
			return err
		}
		fmt.Fprintln(messages, "Failing over. This takes about 20 seconds, and continues if you interrupt the command.")
	case admin.FailoverDone:
		fmt.Fprintln(messages, "This failover has already happened; no changes made.")
	default:
		fmt.Fprintln(messages, "This failover has already begun.")
	}

	// A dry run does not wait, although waiting changes nothing.
	if state.State != admin.FailoverDone && !f.confirm.DryRun {
		if state, err = f.awaitFailover(c.Context()); err != nil {
			return err
		}
	}

	result := failoverResult{Failover: state}
	if state.State == admin.FailoverDone {
		result.Broken = listBrokenImages(c.Context(), mesh)
		result.HeldSites = listHeldSites(c.Context(), mesh)
		result.NeedsSaver = needsSaver(c.Context(), mesh)
	}
	return cli.PrintResult(c, f.asJSON, result, printFailover)
}

// previewAndStart shows what the failover would do, and starts it once the operator agrees.
func (f *failoverCommand) previewAndStart(c *cobra.Command, preview admin.Failover) error {
	mesh := f.remote.Client()
	result := failoverResult{Failover: preview}
	if !f.confirm.Yes {
		result.Broken = listBrokenImages(c.Context(), mesh)
	}

	// The goal "survive zone" may not have been met, which shows only in the images.
	result.MayLosePushes = result.MayLosePushes || len(f.without) > 0 || len(result.Broken) > 0

	if f.asJSON && f.confirm.DryRun {
		return errors.Join(cli.PrintJSON(c.OutOrStdout(), result), cli.ErrNotConfirmed)
	}
	printFailoverPreview(cli.MessageWriter(c, f.asJSON), result, f.confirm.Yes)
	if f.confirm.DryRun {
		return cli.ErrNotConfirmed
	}
	if !f.confirm.Yes {
		if err := cli.ConfirmOnTerminal(c); err != nil {
			return err
		}
	}

	_, err := mesh.StartFailover(c.Context(), preview.ToRequest(f.without))
	return err
}

// awaitFailover polls until every survivor accepts pushes. Only a refusal ends it early, because the node that answers
// restarts meanwhile.
func (f *failoverCommand) awaitFailover(ctx context.Context) (last admin.Failover, lastErr error) {
	ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()
	for {
		state, err := f.remote.Client().Failover(ctx, f.zone, f.without)
		switch {
		case client.StatusCode(err) == http.StatusConflict:
			return state, err
		case err != nil && ctx.Err() == nil:
			lastErr = err
		case err != nil:
		case state.State == admin.FailoverDone:
			return state, nil
		case state.State == admin.FailoverPossible:
			return state, errors.New(cmp.Or(state.Abandoned, "no failover: the node with the newest log has restarted: repeat this command"))
		default:
			last = state
			lastErr = nil
		}

		select {
		case <-time.After(failoverPollInterval):
		case <-ctx.Done():
			return last, explainUnfinishedFailover(last, lastErr)
		}
	}
}

func explainUnfinishedFailover(last admin.Failover, lastErr error) error {
	switch {
	case lastErr != nil:
		return fmt.Errorf("the failover has begun, but its progress is unknown; repeat this command on any survivor: %w", lastErr)
	case last.Backup == "":
		return errors.New("the failover has begun, but is not complete yet; repeat this command to see its progress")
	}

	waiting := slices.DeleteFunc(last.Kept, func(n admin.FailoverNode) bool { return n.Writable })
	return fmt.Errorf("zone %s has taken over, but these nodes do not accept pushes yet: %s; see flotilla status", last.Zone, joinNodes(waiting))
}

// listBrokenImages returns nil if the images cannot be checked in time. That must not delay a failover.
func listBrokenImages(ctx context.Context, mesh *client.Client) []admin.BrokenImage {
	ctx, cancel := context.WithTimeout(ctx, damageTimeout)
	defer cancel()
	list, err := mesh.BrokenImages(ctx, "")
	if err != nil {
		return nil
	}
	return list.Images
}

// listHeldSites returns the first page of the sites that are held. A site learns of the failover with its next poll.
func listHeldSites(ctx context.Context, mesh *client.Client) (names []string) {
	ctx, cancel := context.WithTimeout(ctx, damageTimeout)
	defer cancel()
	list, _ := mesh.Sites(ctx, admin.SiteQuery{States: []string{admin.EdgeHeld}}) // flotilla status reports them too
	for _, site := range list.Sites {
		names = append(names, site.Name)
	}
	return names
}

func needsSaver(ctx context.Context, mesh *client.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, damageTimeout)
	defer cancel()
	bucket, _ := mesh.BucketStatus(ctx) // flotilla status reports it too
	return bucket.IsUnsavedSinceFailover
}

func printFailoverPreview(out io.Writer, f failoverResult, isConfirmed bool) {
	lastContact := cli.FormatTimestamp(f.LastContact)
	fmt.Fprintf(out, "kept          %s\n", joinNodes(f.Kept))
	fmt.Fprintf(out, "removed       %s\n", joinNodes(f.Removed))
	fmt.Fprintf(out, "newest log    %s\n", f.NewestLog)
	fmt.Fprintf(out, "last contact  %s\n", lastContact)

	switch {
	case f.MayLosePushes:
		fmt.Fprintln(out, "may be lost   the last pushes, blocks and account changes before the last contact")
	case f.Broken == nil:
		fmt.Fprintln(out, "may be lost   blocks and account changes just before the last contact, and images that had no copy on the kept nodes yet")
	default:
		fmt.Fprintln(out, "may be lost   blocks and account changes just before the last contact; no push that was acknowledged by then")
	}
	if !isConfirmed {
		fmt.Fprintf(out, "broken        %s\n", summarizeBroken(f.Broken))
	}
	fmt.Fprintln(out, "The removed nodes must be switched off. If they still run, all their changes since the last contact are lost too.")
}

func summarizeBroken(images []admin.BrokenImage) string {
	switch {
	case images == nil:
		return "not all images were checked; flotilla broken lists those that lack layers"
	case len(images) == 0:
		return "none: the survivors have every image"
	}

	var names []string
	for _, image := range images {
		name := admin.ImageName{Repo: image.Repository, Tag: image.Tag}
		if image.Tag == "" {
			name.Digest = image.Digest
		}
		names = append(names, name.String())
	}
	return fmt.Sprintf("%s that no survivor has whole: %s", cli.Pluralize(len(images), "image"), cli.FormatShortList(names))
}

func printFailover(out io.Writer, f failoverResult) error {
	if f.State != admin.FailoverDone {
		return nil
	}

	fmt.Fprintf(out, "Zone %s has taken over.\n", f.Zone)
	fmt.Fprintf(out, "writable      %s\n", joinNodes(f.Kept))
	fmt.Fprintf(out, "backup        %s on %s\n", f.Backup, f.NewestLog)
	fmt.Fprintf(out, "broken        %s\n", summarizeBroken(f.Broken))
	if len(f.HeldSites) > 0 {
		fmt.Fprintf(out, "held sites    %s; see flotilla edge list\n", cli.FormatShortList(f.HeldSites))
	}
	_, err := fmt.Fprintf(out, "Keep %s out of the load balancer and DNS until flotilla status lists them again: without their link, they serve old tags.\n"+
		"To bring them back, restore the link and start them.\n", joinNodes(f.Removed))
	if err == nil && f.NeedsSaver {
		_, err = fmt.Fprintf(out, "Start flotilla bucket save --watch in zone %s, and stop the old saver. "+
			"Until the next save, the bucket's layers return to the disks.\n", f.Zone)
	}
	return err
}

// joinNodes returns a list such as "a1, a2 (zone a); w (zone c)".
func joinNodes(nodes []admin.FailoverNode) string {
	names := map[string][]string{}
	for _, n := range nodes {
		names[n.Zone] = append(names[n.Zone], n.Name)
	}

	var zones []string
	for _, zone := range slices.Sorted(maps.Keys(names)) {
		zones = append(zones, fmt.Sprintf("%s (zone %s)", strings.Join(names[zone], ", "), zone))
	}
	return strings.Join(zones, "; ")
}
