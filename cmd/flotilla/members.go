package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
)

func drainCommand() *cobra.Command {
	var r remote
	var cancel, detach, asJSON bool
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Take a node out of service: the others take over its blobs, then it leaves the mesh and stops",
		Long: `Take a node out of service. The other nodes take over the blobs that it owns,
while it continues to serve clients. Then it leaves the mesh and its process
ends. The command shows the progress. You may interrupt it: the node continues,
and the same command shows the progress again.`,
		Args: oneArgument("node"),
		RunE: func(c *cobra.Command, args []string) error {
			member, asked, err := r.member(c.Context(), args[0])
			if err != nil {
				return err
			}
			send := r.client().Drain
			if cancel {
				send = r.client().CancelDrain
			}
			if err := send(c.Context(), member.Name); err != nil {
				return err
			}
			state := "draining"
			switch {
			case cancel:
				state = "in"
			case !detach:
				w := &drainWatch{member: member, asked: asked, out: aside(c, asJSON), bar: progress.On(os.Stderr)}
				left, err := r.watchDrain(c.Context(), w)
				w.bar.End()
				if err != nil {
					return err
				}
				if left {
					state = "left"
				}
			}
			return show(c, asJSON, drained{member.Name, state}, quiet)
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.Flags().BoolVar(&cancel, "cancel", false, "cancel the drain: the node owns blobs again")
	c.Flags().BoolVar(&detach, "detach", false, "start the drain and return at once")
	return c
}

// drained is what drain and remove answer with --json. State is in, draining, left or
// removed.
type drained struct {
	Node  string `json:"node"`
	State string `json:"state"`
}

// member finds the member that people call name, and says whether it is the
// node asked.
func (r *remote) member(ctx context.Context, name string) (found admin.MemberStatus, asked bool, err error) {
	s, err := r.client().Status(ctx)
	if err != nil {
		return found, false, err
	}
	for _, m := range s.Members {
		if m.Name == name || m.ID == name {
			return m, m.ID == s.Node.ID, nil
		}
	}
	return found, false, fmt.Errorf("the mesh has no member named %s", name)
}

// maxBadLooks is how many unsuccessful looks in a row are tolerated, since some
// states are temporary: gossip shows a leaving node as down before the metadata says
// that it has left, and a stopping node cuts connections before it closes its port.
const maxBadLooks = 10

// drainWatch looks at a member whose drain has begun until it has left.
type drainWatch struct {
	member admin.MemberStatus
	asked  bool      // the command asks this member itself: once it has left, its port is closed
	out    io.Writer // gets a line for each change
	told   string    // the last standing there
	silent int       // looks in a row without an answer
	down   int       // looks in a row at which the member was down

	bar  *progress.Bar
	most int64 // bytes that the others had to copy when it was most
}

// watchDrain returns when the member has left, or when there is no hope that it
// will, or that this can be seen from here. When ctx ends, the member goes on.
func (r *remote) watchDrain(ctx context.Context, w *drainWatch) (left bool, _ error) {
	for {
		s, err := r.client().Status(ctx)
		if ctx.Err() != nil {
			return false, nil
		}
		if err != nil {
			left, err = w.unanswered(err)
		} else {
			left, err = w.answered(s)
		}
		if left {
			w.tell(" has left the mesh")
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

// tell writes a line about the member above the bar.
func (w *drainWatch) tell(what string) {
	w.bar.Clear()
	fmt.Fprintln(w.out, w.member.Name+what)
}

// show draws how much of what the others have to copy is there. It includes what they
// copy for other reasons.
func (w *drainWatch) show(c admin.CopiesStatus) {
	w.most = max(w.most, c.BytesToMove)
	text := w.member.Name + ": checking which blobs the other nodes need"
	if c.BytesToMove > 0 {
		text = fmt.Sprintf("%s: %s to copy", w.member.Name, size(c.BytesToMove))
	}
	if c.TimeToGo > 0 {
		text += ", " + timeLeft(c.TimeToGo)
	}
	w.bar.Show(w.most-c.BytesToMove, w.most, text)
}

func (w *drainWatch) unanswered(why error) (left bool, _ error) {
	var network *net.OpError
	if w.asked && errors.As(why, &network) && network.Op == "dial" {
		return true, nil
	}
	w.silent++
	if !w.asked || w.silent == maxBadLooks {
		return false, fmt.Errorf("%w; ask another node for the progress of %s", why, w.member.Name)
	}
	return false, nil
}

func (w *drainWatch) answered(s admin.Status) (left bool, _ error) {
	w.silent = 0
	i := slices.IndexFunc(s.Members, func(m admin.MemberStatus) bool { return m.ID == w.member.ID })
	if i < 0 {
		return true, nil
	}
	if s.Members[i].State == "down" {
		w.down++
		if w.down == maxBadLooks {
			return false, fmt.Errorf("%s is down and cannot hand over its blobs; if it is lost, run flotilla remove", w.member.Name)
		}
		return false, nil
	}
	w.down = 0
	if standing := s.Members[i].Standing; standing != w.told {
		w.tell(": " + standing)
		w.told = standing
	}
	w.show(s.Copies)
	return false, nil
}

func removeCommand() *cobra.Command {
	var r remote
	var yes, asJSON bool
	c := &cobra.Command{
		Use:   "remove NODE",
		Short: "Permanently remove a dead node from the mesh; the others replace its copies",
		Args:  oneArgument("node"),
		RunE: func(c *cobra.Command, args []string) error {
			member, _, err := r.member(c.Context(), args[0])
			if err != nil {
				return err
			}
			if !yes {
				out := aside(c, asJSON)
				fmt.Fprintf(out, "%s (%s) is %s. It would be removed from the mesh permanently and could not return with its data directory.\n"+
					"Blobs that only this node holds would be lost; the other nodes would replace all other copies. A new node may use its name.\n", member.Name, member.ID, member.State)
				if member.State == "up" {
					fmt.Fprintf(out, "The node is up: use flotilla drain %s instead, so that it hands over its blobs first.\n", member.Name)
				}
				return errNotSaid
			}
			if err := r.client().RemoveMember(c.Context(), member.Name); err != nil {
				return err
			}
			return show(c, asJSON, drained{member.Name, "removed"}, func(out io.Writer, d drained) error {
				_, err := fmt.Fprintf(out, "%s was removed. Its disk still holds the mesh's secret: if others may have the disk, change the secret (see SECURITY.md).\n", d.Node)
				return err
			})
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	c.Flags().BoolVar(&yes, "yes", false, "remove the node; without this flag, the command only says what it would do")
	return c
}
