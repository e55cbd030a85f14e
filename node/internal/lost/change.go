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

	// Commands repeat the change in a POSIX shell. ByHand has the subjects that they do not cover completely.
	Commands []string `json:"commands,omitempty"`
	ByHand   []string `json:"byHand,omitempty"`
	// IsSuperseded says that the commands of a later revocation include or replace a part of the change.
	IsSuperseded bool `json:"superseded,omitempty"`
}

// List describes the logged changes. They are sorted by their kind, and then from the oldest.
func List(logged []metadata.LoggedChange) []Change {
	changes := make([]Change, len(logged))
	effects := make([][]effect, len(logged))
	for i, l := range logged {
		if l.Action == metadata.ActionConfigure {
			changes[i], effects[i] = describeSettings(l)
		} else {
			changes[i] = describeImage(l)
		}
	}

	keepOrderOfEachSetting(changes, effects)
	for i := range changes {
		changes[i].addEffects(effects[i])
	}

	slices.SortStableFunc(changes, func(a, b Change) int { return cmp.Compare(a.Kind.rank(), b.Kind.rank()) })
	return changes
}

// keepOrderOfEachSetting moves the effects on a setting to the next revocation that changes it, because revocations are
// repeated first. One that adds or removes the whole setting does not need them.
func keepOrderOfEachSetting(changes []Change, effects [][]effect) {
	waiting := map[string][]*effect{} // by the keys of settings
	for i, c := range changes {
		for k := range effects[i] {
			e := &effects[i][k]
			if c.Kind != Revocation {
				waiting[e.key] = append(waiting[e.key], e)
				continue
			}

			for _, earlier := range slices.Backward(waiting[e.key]) {
				if !e.isWhole {
					e.commands = slices.Concat(earlier.commands, e.commands)
				}
				earlier.isSuperseded = e.isWhole || len(earlier.commands) > 0
				earlier.isByHand = earlier.isByHand && !e.isWhole
				earlier.commands = nil
			}
			delete(waiting, e.key)
		}
	}
}

func (c *Change) addEffects(effects []effect) {
	for _, e := range effects {
		c.Commands = append(c.Commands, e.commands...)
		c.IsSuperseded = c.IsSuperseded || e.isSuperseded
		if e.isByHand {
			c.ByHand = append(c.ByHand, e.subject)
		}
	}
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
		c.ByHand = []string{c.Subject}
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
	words, isPrintable := quoteWords(arguments)
	if !isPrintable {
		return commands
	}
	return append(commands, "flotilla "+words)
}

// addInput gives each command these lines as its standard input. It returns none if a terminal would interpret a line.
func addInput(commands, lines []string) (piped []string) {
	words, isPrintable := quoteWords(lines)
	if !isPrintable {
		return nil
	}
	for _, command := range commands {
		piped = append(piped, `printf '%s\n' `+words+" | "+command)
	}
	return piped
}

func quoteWords(words []string) (quoted string, isPrintable bool) {
	all := make([]string, len(words))
	for i, word := range words {
		if strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsPrint(r) }) {
			return "", false
		}
		all[i] = admin.QuoteForShell(word)
	}
	return strings.Join(all, " "), true
}
