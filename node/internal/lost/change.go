package lost

import (
	"cmp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Kind says how urgently a change must be repeated.
type Kind string

// The values of Kind, from the most urgent.
const (
	Revocation Kind = "revocation" // it may have withdrawn access or an image
	Setting    Kind = "setting"
	Image      Kind = "image" // an image was stored, or a tag was set
)

func (k Kind) rank() int { return slices.Index([]Kind{Revocation, Setting, Image}, k) }

// Change is a change that a client has asked for, and that the recovered mesh lacks.
type Change struct {
	Kind    Kind      `json:"kind"`
	Time    time.Time `json:"time"`
	Account string    `json:"account,omitempty"`
	// Operation is that of the audit trail, or else a metadata.Action.
	Operation string `json:"operation"`
	// Subject names the image, or the accounts, sites and other settings.
	Subject string `json:"subject"`

	// Repository, Tag and Digest are the parts of a change of an image.
	Repository string `json:"repository,omitempty"`
	Tag        string `json:"tag,omitempty"`
	Digest     string `json:"digest,omitempty"`

	// Diff and DiffOmitted are as in the audit trail.
	Diff        []admin.AuditChange `json:"diff,omitempty"`
	DiffOmitted int                 `json:"diffOmitted,omitempty"`

	// Commands repeat the change in a POSIX shell. What they do not cover must be repeated by hand.
	Commands []string `json:"commands,omitempty"`
}

// List describes the logged changes. They are sorted by their kind, and then from the oldest.
func List(logged []metadata.LoggedChange) []Change {
	changes := make([]Change, len(logged))
	revokedLater := map[string]bool{} // by the keys of settings
	for i, l := range slices.Backward(logged) {
		if l.Action == metadata.ActionConfigure {
			changes[i] = describeSettings(l, revokedLater)
		} else {
			changes[i] = describeImage(l)
		}
	}

	slices.SortStableFunc(changes, func(a, b Change) int { return cmp.Compare(a.Kind.rank(), b.Kind.rank()) })
	return changes
}

// describeImage leaves the command for an image that was stored to NewReport, which knows the backup.
func describeImage(l metadata.LoggedChange) Change {
	c := Change{
		Kind: Image, Time: l.Time, Account: l.Account, Operation: string(l.Action),
		Subject: l.Repo + "@" + l.Digest, Repository: l.Repo, Tag: l.Tag, Digest: l.Digest,
	}
	if l.Tag != "" {
		c.Subject = l.Repo + ":" + l.Tag
	}

	switch l.Action {
	case metadata.ActionDelete:
		c.Kind = Revocation
		c.Commands = appendCommand(nil, "rm", c.Subject, "--yes")
	case metadata.ActionDeleteBlob:
		c.Kind = Revocation
	}
	return c
}

// Name returns a text such as "push of app:v1" or "removeAccount by ann: ci".
func (c Change) Name() string {
	if c.Repository != "" {
		return c.Operation + " of " + c.Subject
	}

	name := c.Operation
	if c.Account != "" {
		name += " by " + c.Account
	}
	if c.Subject != "" {
		name += ": " + c.Subject
	}
	return name
}

// appendCommand adds the command flotilla with these arguments, unless a terminal would interpret one of them.
func appendCommand(commands []string, arguments ...string) []string {
	words := []string{"flotilla"}
	for _, argument := range arguments {
		if strings.ContainsFunc(argument, func(r rune) bool { return !unicode.IsPrint(r) }) {
			return commands
		}
		words = append(words, admin.QuoteForShell(argument))
	}
	return append(commands, strings.Join(words, " "))
}
