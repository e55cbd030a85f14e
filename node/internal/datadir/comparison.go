package datadir

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/lost"
)

// comparisonFile holds the Comparison of a fenced node.
const comparisonFile = "comparison.json"

// maxNamesInMessage limits the changes that an error names besides the revocations.
const maxNamesInMessage = 5

// Comparison tells a fenced node's history from that of the recovered mesh. It is stored for flotilla recover, which uses
// no network, and for starts at which the mesh does not answer.
type Comparison struct {
	Own   LogPosition      `json:"own"` // the last command of this node; any other log makes the comparison void
	Ahead metadata.Changes `json:"ahead"`
	// Lost lists all changes of Ahead. SaveComparison sets it.
	Lost []lost.Change `json:"lost,omitempty"`
	// Behind has the changes of the recovered mesh since the recovery.
	Behind metadata.Changes `json:"behind"`
	// IsFailover says that flotilla failover has made the recovery.
	IsFailover bool `json:"failover,omitempty"`
}

// SaveComparison stores c.
func (f *Dir) SaveComparison(c Comparison) error {
	c.Lost = lost.List(c.Ahead.Logged)
	return f.writeJSON(comparisonFile, c)
}

// LoadComparison returns the comparison of the metadata that found describes, or nil.
func (f *Dir) LoadComparison(found metadata.Recovered) *Comparison {
	c := f.readComparison()
	if c == nil || c.Own != FindLastChange(found) {
		return nil
	}
	return c
}

func (f *Dir) readComparison() (c *Comparison) {
	b, _ := os.ReadFile(f.Path(comparisonFile))
	if json.Unmarshal(b, &c) != nil {
		return nil
	}
	return c
}

// FindLastChange returns the position of the last command in the metadata that found describes.
func FindLastChange(found metadata.Recovered) LogPosition {
	return LogPosition{
		Epoch: found.Cluster.Epoch, Term: found.LastCommand.Term, Index: found.LastCommand.Index, Written: max(found.LogTime.Unix(), 0),
	}
}

// CountChanges returns a text such as "2 changes of images and 1 change of settings, accounts or blocks". It names no
// repository or account.
func CountChanges(c metadata.Changes) string {
	var parts []string
	if c.Images > 0 {
		parts = append(parts, admin.Pluralize(c.Images, "change", "changes")+" of images")
	}
	if c.Settings > 0 {
		parts = append(parts, admin.Pluralize(c.Settings, "change", "changes")+" of settings, accounts or blocks")
	}

	switch counts := strings.Join(parts, " and "); {
	case c.IsEmpty():
		return "no changes"
	case counts == "":
		return "an unknown number of changes"
	case c.IsIncomplete:
		return "at least " + counts
	default:
		return counts
	}
}

// nameChanges is CountChanges with the revocations and the first other names, in one line.
func nameChanges(c metadata.Changes) string {
	var names []string
	for _, name := range c.Names {
		if len(names) == c.Revocations+maxNamesInMessage {
			names = append(names, "...")
			break
		}
		names = append(names, admin.QuoteIfUnprintable(name))
	}

	if len(names) == 0 {
		return CountChanges(c)
	}
	return fmt.Sprintf("%s (%s)", CountChanges(c), strings.Join(names, ", "))
}
