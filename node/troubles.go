package node

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"time"
)

// troubleEvery is how often a node checks for troubles to log.
const troubleEvery = 10 * time.Second

// certificateNotice is how long before its end the public certificate is a
// trouble, at most.
const certificateNotice = 14 * 24 * time.Hour

// trouble is a state that an operator must end. The node logs a line when it begins and one
// when it is over; the status shows it as long as it lasts.
type trouble struct {
	begins, ends string
	look         func() string // what the trouble is and what to do; "" where there is none
}

func (n *Node) troubles() []trouble {
	return []trouble{
		{"pushes are refused", "pushes are accepted again", n.fullDisk},
		{"the certificate of the public port must be renewed", "the certificate of the public port was renewed", func() string {
			return certificateTrouble(n.certificate(), time.Now())
		}},
		{"no other member answers", "other members answer again", n.cutOff},
	}
}

// troubleNotes is the notes of the status about troubles, but for the one that its health
// names already.
func (n *Node) troubleNotes(s Status) (notes []note) {
	for _, t := range n.troubles() {
		if line := t.look(); line != "" && line != s.Health {
			notes = append(notes, note{line: line, wrong: t.begins, more: seeStatus})
		}
	}
	return notes
}

// watchTroubles returns a round that logs what changed since the last one.
func watchTroubles(all []trouble, log *slog.Logger) func(context.Context) {
	had := make([]bool, len(all))
	return func(context.Context) {
		for i, t := range all {
			line := t.look()
			switch {
			case line != "" && !had[i]:
				log.Warn(t.begins, "reason", line)
			case line == "" && had[i]:
				log.Info(t.ends)
			}
			had[i] = line != ""
		}
	}
}

func (n *Node) fullDisk() string {
	if err := n.disk.Full(); err != nil {
		return err.Error()
	}
	return ""
}

// certificate returns the certificate of the public port, nil where there is none.
func (n *Node) certificate() *x509.Certificate {
	if n.pair == nil {
		return nil
	}
	pair, err := n.pair.get(nil)
	if err != nil {
		return nil
	}
	return pair.Leaf
}

// certificateTrouble reports a certificate that a program renews only once that is late:
// programs renew when a third of its life is left.
func certificateTrouble(c *x509.Certificate, now time.Time) string {
	if c == nil {
		return ""
	}
	notice := min(certificateNotice, c.NotAfter.Sub(c.NotBefore)/6)
	expires := "expires"
	switch left := c.NotAfter.Sub(now); {
	case left > notice:
		return ""
	case left <= 0:
		expires = "expired"
	}
	return fmt.Sprintf("the certificate of the public port %s at %s UTC: renew the files of --tls-cert and --tls-key; the node reads them again by itself",
		expires, c.NotAfter.UTC().Format(time.DateTime))
}

// cutOff reports a member that reaches no other, as when all machines were moved to another
// network at once.
func (n *Node) cutOff() string {
	silence := outOfTouch
	if n.cfg.Quick {
		silence = time.Second
	}
	raft := n.catalog.Status()
	if len(n.catalog.Members()) < 2 || len(n.members.Alive()) > 1 || raft.State == "leader" || raft.LastContact < silence {
		return ""
	}
	return "no other member answers at its last address: if the machines have new addresses, restart this node with --join and the address of another member, such as --join 10.0.0.2:5002; if the secret was changed, compare the secret files"
}
