package nodecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
)

// DrainCommand builds the command "drain".
func DrainCommand() *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var cancel, detach, asJSON bool
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move a node's blobs to the others, and remove it from the mesh permanently",
		Long: `Move a node's blobs to the others, and remove it from the mesh permanently. It serves
clients until then. Its process then exits, or idles with --managed. A reboot needs no drain.

The command shows which failures the mesh will still tolerate, and on a terminal asks.
If you interrupt it later, the drain continues; run it again to see the progress.`,
		Args: cli.OneArgument("node"),
		RunE: func(c *cobra.Command, args []string) error {
			member, isServer, err := frame.FindMember(c.Context(), &r, args[0])
			if err != nil {
				return err
			}
			send := r.Client().Drain
			if cancel {
				send = r.Client().CancelDrain
			}
			switch {
			case cancel && confirm.DryRun:
				if err := r.Client().DryRun().CancelDrain(c.Context(), member.Name); err != nil {
					return err
				}
				return confirm.StopWithPreview(c, asJSON, member.Name+" would stay in the mesh.")
			case !cancel && (confirm.DryRun || member.Standing != "draining"):
				if err := previewAndConfirmDrain(c, r.Client(), confirm, asJSON, member.Name); err != nil {
					return err
				}
			}
			if err := send(c.Context(), member.Name); err != nil {
				return err
			}
			state, text := "draining", " is draining; run flotilla drain again to see the progress"
			switch {
			case cancel:
				state, text = "in", " is in service"
			case !detach:
				w := &drainWatch{member: member, isServer: isServer, out: cli.MessageWriter(c, asJSON), bar: progress.On(os.Stderr)}
				left, err := watchDrain(c.Context(), &r, w)
				w.bar.End()
				if err != nil {
					return err
				}
				if left {
					return cli.PrintResult(c, asJSON, memberResult{member.Name, "left"}, cli.PrintNothing)
				}
			}
			return cli.PrintChangeResult(c, asJSON, memberResult{member.Name, state}, member.Name+text)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&cancel, "cancel", false, "cancel the drain, if the node has not left yet")
	c.Flags().BoolVar(&detach, "detach", false, "start the drain and return immediately")
	confirm.AddFlags(c, "do not ask for confirmation")
	return c
}

// previewAndConfirmDrain says what the drain of a member leaves, and returns nil if it may begin. Without a terminal
// it may, because scripts need not give --yes.
func previewAndConfirmDrain(c *cobra.Command, mesh *client.Client, confirm cli.Confirmation, asJSON bool, name string) error {
	// A node of 0.10.0 has no dry run for a drain. That must not stop the drain itself during an upgrade.
	preview, err := mesh.PreviewDrain(c.Context(), name)
	lacksDryRun := client.StatusCode(err) == http.StatusBadRequest
	if err != nil && (confirm.DryRun || !lacksDryRun) {
		return err
	}

	would := "will"
	if confirm.DryRun || confirm.MayAsk(c) {
		would = "would"
	}
	text := fmt.Sprintf("%s %s hand over its blobs, and be removed from the mesh permanently. A reboot needs no drain.\n"+
		"Votes afterwards: %s", name, would, cmp.Or(preview.VotesAfter.Summary, "unknown"))
	if confirm.DryRun {
		return confirm.StopWithPreview(c, asJSON, text)
	}

	fmt.Fprintln(c.ErrOrStderr(), text)
	if confirm.MayAsk(c) {
		return cli.ConfirmOnTerminal(c)
	}
	return nil
}

// memberResult is the JSON output of drain and remove. State is in, draining, left or removed.
type memberResult struct {
	Node  string `json:"node"`
	State string `json:"state"`
}

// removeResult is the JSON output of remove. SoleCopies is admin.MemberStatus.SoleCopies from before
// the removal, and null if that is unknown.
type removeResult struct {
	memberResult
	SoleCopies *int64 `json:"soleCopies"`
}

// maxFailedPolls is how many consecutive bad polls end the watch of a drain. Single ones are normal:
// gossip shows a leaving node as down before the metadata says that it has left, and a stopping node
// cuts connections before it closes its port.
const maxFailedPolls = 10

// drainWatch is the state of polling a draining member until it has left.
type drainWatch struct {
	member       admin.MemberStatus
	isServer     bool      // the member itself is polled, so a closed port means that it has left
	out          io.Writer // receives one line for each change of standing
	lastStanding string    // the standing that was printed last
	failedPolls  int       // consecutive polls without an answer
	downPolls    int       // consecutive polls that showed the member as down
	lastWait     string    // what the member waited for at the last poll
	waitPolls    int       // consecutive polls with lastWait

	bar       *progress.Bar
	peakBytes int64 // the highest number of bytes left to copy so far; the total of the bar
}

// watchDrain polls until the member has left, stays down, or cannot be observed through this server.
// If ctx ends, it returns without an error, and the drain continues.
func watchDrain(ctx context.Context, r *cli.Remote, w *drainWatch) (left bool, _ error) {
	w.showProgress(admin.CopiesStatus{}) // the first status may take a while
	for {
		s, err := r.Client().Status(ctx)
		if ctx.Err() != nil {
			return false, nil
		}
		if err != nil {
			left, err = w.handlePollError(err)
		} else {
			left, err = w.handleStatus(s)
		}
		if left {
			w.printLine(" has left the mesh")
		}
		if left || err != nil {
			return left, err
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// printLine prints the member's name and text above the progress bar.
func (w *drainWatch) printLine(text string) {
	w.bar.Clear()
	fmt.Fprintln(w.out, w.member.Name+text)
}

// showProgress draws how much the other nodes still have to copy. That includes copies that are
// unrelated to the drain.
func (w *drainWatch) showProgress(c admin.CopiesStatus) {
	w.peakBytes = max(w.peakBytes, c.BytesToMove)
	text := w.member.Name + ": checking which blobs the other nodes need"
	if c.BytesToMove > 0 {
		text = fmt.Sprintf("%s: %s to copy", w.member.Name, cli.FormatSize(c.BytesToMove))
	}
	if c.TimeToGo > 0 {
		text += ", " + cli.FormatTimeLeft(c.TimeToGo)
	}
	w.bar.Show(w.peakBytes-c.BytesToMove, w.peakBytes, text)
}

func (w *drainWatch) handlePollError(pollErr error) (left bool, _ error) {
	var network *net.OpError
	isIdle := client.StatusCode(pollErr) == http.StatusGone // a managed node keeps its port open
	if w.isServer && (isIdle || (errors.As(pollErr, &network) && network.Op == "dial")) {
		return true, nil
	}
	w.failedPolls++
	if !w.isServer || w.failedPolls == maxFailedPolls {
		return false, fmt.Errorf("%w; ask another node for the progress of %s", pollErr, w.member.Name)
	}
	return false, nil
}

func (w *drainWatch) handleStatus(s admin.Status) (left bool, _ error) {
	w.failedPolls = 0
	i := slices.IndexFunc(s.Members, func(m admin.MemberStatus) bool { return m.ID == w.member.ID })
	if i < 0 {
		return true, nil
	}
	if s.Members[i].State == "down" {
		w.downPolls++
		if w.downPolls == maxFailedPolls {
			return false, fmt.Errorf("%s is down and cannot hand over its blobs; if it is lost, run flotilla remove %[1]s", w.member.Name)
		}
		return false, nil
	}
	w.downPolls = 0
	if standing := s.Members[i].Standing; standing != w.lastStanding {
		w.printLine(": " + standing)
		w.lastStanding = standing
	}
	w.printLastingWait(s.Warnings)
	w.showProgress(s.Copies)
	return false, nil
}

// printLastingWait prints what the drain waits for, once that has stayed the same for longer than the member's
// checks are apart. While copies arrive, the bar says enough.
func (w *drainWatch) printLastingWait(warnings []admin.Warning) {
	const minPolls = 8
	i := slices.IndexFunc(warnings, func(found admin.Warning) bool { return found.Code == "drain-waiting" && found.Node == w.member.Name })
	if i < 0 {
		return
	}
	if warnings[i].Message != w.lastWait {
		w.lastWait = warnings[i].Message
		w.waitPolls = 0
	}
	w.waitPolls++
	if w.waitPolls == minPolls {
		w.printLine(": " + w.lastWait)
	}
}

// RemoveNodeCommand builds the command "remove".
func RemoveNodeCommand() *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var asJSON bool
	c := &cobra.Command{
		Use:   "remove NODE",
		Short: "Permanently remove a dead node from the mesh; the others re-replicate its blobs",
		Long: `Permanently remove a dead node from the mesh. The other nodes re-replicate its blobs.
The command first says how many blobs have no live copy on another node. These are lost
with the node; flotilla broken then lists their images. For a node that a failover has
removed, the command declares that it will never run again, which ends the warning.`,
		Args: cli.OneArgument("node"),
		RunE: func(c *cobra.Command, args []string) error {
			plan, err := planRemoval(c, &r, args[0])
			if err != nil {
				return err
			}
			member := plan.member
			if !confirm.Yes {
				if confirm.DryRun {
					if err := r.Client().DryRun().RemoveMember(c.Context(), member.Name); err != nil {
						return err
					}
				}
				return confirm.StopWithPreview(c, asJSON, plan.risk+"\n"+plan.effect)
			}
			fmt.Fprintln(cli.MessageWriter(c, asJSON), plan.risk)
			if err := r.Client().RemoveMember(c.Context(), member.Name); err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, removeResult{memberResult{member.Name, "removed"}, member.SoleCopies}, func(out io.Writer, d removeResult) error {
				_, err := fmt.Fprintf(out, "%s was removed. Its disk still holds the mesh's secret: if others may have the disk, run flotilla secret declare-theft, and change the secret (see SECURITY.md).\n"+
					"If it runs with --managed, stop it: it joins again as a new member.\n", d.Node)
				return err
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, "remove the node; without this flag, the command only shows what it would do")
	return c
}

// removalPlan has the node that flotilla remove names, and the texts of its preview.
type removalPlan struct {
	member       admin.MemberStatus
	risk, effect string
}

func planRemoval(c *cobra.Command, r *cli.Remote, name string) (removalPlan, error) {
	member, _, err := frame.FindMember(c.Context(), r, name)
	if errors.Is(err, frame.ErrNoMember) {
		return planRemovalAfterFailover(c.Context(), r, name)
	}
	if err != nil {
		return removalPlan{}, err
	}

	bucket, _ := r.Client().BucketStatus(c.Context()) // the removal must work without these figures
	risk := describeSoleCopies(member) + describeBucketInRemoval(bucket)
	return removalPlan{member: member, risk: risk, effect: describeNodeRemoval(c, member)}, nil
}

func planRemovalAfterFailover(ctx context.Context, r *cli.Remote, name string) (removalPlan, error) {
	s, err := r.Client().Status(ctx)
	if err != nil {
		return removalPlan{}, err
	}
	i := slices.IndexFunc(s.RemovedNodes, func(n admin.RemovedNode) bool { return n.Name == name || n.ID == name })
	if i < 0 {
		return removalPlan{}, fmt.Errorf("%w named %s; this command removes nodes, and flotilla rm removes images", frame.ErrNoMember, name)
	}

	node := s.RemovedNodes[i]
	return removalPlan{
		member: admin.MemberStatus{ID: node.ID, Name: node.Name},
		risk:   "A failover has removed " + node.Name + ". If it runs again, it may serve another copy of the registry.",
		effect: "The mesh would no longer look for it, or warn of it.",
	}, nil
}

func describeNodeRemoval(c *cobra.Command, m admin.MemberStatus) string {
	text := fmt.Sprintf("%s (%s) is %s. It would be removed from the mesh permanently and could not rejoin with its data directory.\n"+
		"Blobs that only this node holds would be lost; all other blobs would be re-replicated. A new node may use its name.", m.Name, m.ID, m.State)
	if m.State == "up" {
		text += fmt.Sprintf("\nThe node is up: use %s instead, so that it hands over its blobs first.", cli.FormatCommand(c, "drain "+m.Name))
	}
	return text
}

// describeSoleCopies says how many blobs the removal of m would lose.
func describeSoleCopies(m admin.MemberStatus) string {
	switch {
	case m.SoleCopies == nil:
		return "The number of blobs without a live copy on another node is unknown: a node has not counted them; see flotilla status."
	case *m.SoleCopies == 0:
		return "0 blobs are without a live copy on another node."
	}
	subject := cli.Pluralize(*m.SoleCopies, "blob") + " are"
	if *m.SoleCopies == 1 {
		subject = "1 blob is"
	}
	return fmt.Sprintf("%s without a live copy on another node, and will be lost with %s unless another node that is down has a copy; see flotilla broken.", subject, m.Name)
}
