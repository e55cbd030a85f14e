package repair

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

const (
	// LossFile, within Config.Dir, holds a lossRecord.
	LossFile = "loss.json"
	// reseededFile, within Config.Dir, is the file that version 0.5.0 wrote in place of a Loss with EndsWithList.
	reseededFile = "reseeded"
	// maxLosses limits the record. The oldest go first, whose holds end first.
	maxLosses = 8
)

// Loss says that confirmed changes may be lost. For reportTTL, the node warns of it and collects no blobs. Its field
// names are the stored JSON format.
type Loss struct {
	// ID is equal in the records of one event that different members have noticed. Without one, Cause and To identify it.
	ID string    `json:",omitempty"`
	At time.Time // when it was recorded
	// From and To enclose the changes. Either is zero if it is unknown.
	From, To time.Time `json:",omitzero"`
	Cause    string
	// Changes names the revocations among the changes, and some others. It is no part of the warning, which every account may read.
	Changes []string `json:",omitempty"`
	// NodeID and NodeName identify a node of another epoch that still has the changes, if there is one.
	NodeID, NodeName string `json:",omitempty"`
	// IsRival says that neither side fences the other. RivalEpoch is then the epoch of that node; 0.10.0 leaves it out.
	IsRival    bool        `json:",omitempty"`
	RivalEpoch state.Epoch `json:",omitempty"`
	// EndsWithList replaces reportTTL on a site, whose centre names its images again; see EndListLosses.
	EndsWithList bool `json:",omitempty"`
	// Told has the IDs of the members that are known to have recorded it.
	Told []string `json:",omitempty"`

	// OldFile is the file of an earlier release from which it was read, or "". Other members are not told of those.
	OldFile string `json:"-"`
}

// lossRecord is the content of LossFile. A file of release 0.5.0 has only At and Problem, which describe its one loss.
type lossRecord struct {
	At      time.Time `json:",omitzero"`
	Problem string    `json:",omitempty"`
	Losses  []Loss
}

// Summarize says which changes may be lost, and why.
func (l Loss) Summarize() string {
	period := ""
	if !l.From.IsZero() {
		period += " after " + formatTime(l.From)
	}
	if !l.To.IsZero() {
		period += " up to " + formatTime(l.To)
	}
	return fmt.Sprintf("acknowledged changes%s may be lost: %s", period, l.Cause)
}

// Describe returns the warning of a node whose metadata is in dir.
func (l Loss) Describe(dir string) string {
	end := formatTime(l.At.Add(reportTTL))
	if l.EndsWithList {
		end = "the site has its list"
	}
	file := cmp.Or(l.OldFile, filepath.Join(dir, LossFile))
	if len(l.Changes) > 0 {
		file += fmt.Sprintf(", which names the revocations; on %s, flotilla recover --rejoin lists all changes, "+
			"and keeps that list in raft.aside-N.txt (if it runs 0.10.0, first upgrade it and start it once)", l.NodeName)
	}
	return fmt.Sprintf("%s; deletions, removals of accounts and blocks of that time are undone too; this node collects no blobs until %s, "+
		"or until you delete %s", l.Summarize(), end, file)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }

func (l Loss) isSameEvent(other Loss) bool {
	return l.ID == other.ID && (l.ID != "" || (l.Cause == other.Cause && l.To.Equal(other.To)))
}

// RecordLoss durably adds loss to the record in dir. A known event keeps its time, and gains the members that are told
// and a better period. Calls for one directory must not be concurrent.
func RecordLoss(dir string, loss Loss, now time.Time) error {
	if loss.At.IsZero() {
		loss.At = now
	}
	losses, err := readLossFile(dir, now)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(losses, loss.isSameEvent)
	if i < 0 {
		return writeLossFile(dir, append(losses, loss))
	}
	known := &losses[i]

	// Another node of the other side may know more, and a side that runs goes on changing. All members are told again.
	isNewRival := loss.IsRival && !known.IsRival
	if isNewRival || (len(loss.Changes) > 0 && (len(known.Changes) == 0 || loss.To.After(known.To))) {
		*known = loss
		return writeLossFile(dir, losses)
	}
	if known.From.IsZero() && !loss.From.IsZero() {
		known.From = loss.From
		known.To = loss.To
	}
	known.Told = slices.Compact(slices.Sorted(slices.Values(slices.Concat(known.Told, loss.Told))))
	return writeLossFile(dir, losses)
}

func writeLossFile(dir string, losses []Loss) error {
	name := filepath.Join(dir, LossFile)
	if len(losses) == 0 {
		return durable.RemoveWithCopy(name)
	}
	slices.SortStableFunc(losses, func(a, b Loss) int { return a.At.Compare(b.At) })
	b, err := json.Marshal(lossRecord{Losses: losses[max(0, len(losses)-maxLosses):]})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return durable.WriteFile(name, b)
}

// ListLosses returns the losses in dir that have not ended, including those that release 0.5.0 has recorded. An error
// means that dir cannot be read, so that it may have others.
func ListLosses(dir string, now time.Time) ([]Loss, error) {
	losses, readErr := readLossFile(dir, now)
	for _, r := range ListReports(dir, now) {
		if r.HasLostChanges {
			losses = append(losses, Loss{At: r.At, To: r.At, Cause: "this node " + r.Repair, OldFile: r.Dir})
		}
	}
	name := filepath.Join(dir, reseededFile)
	switch _, err := durable.StatWithCopy(name); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil && !isListed(name):
		return losses, err
	default:
		losses = append(losses, Loss{Cause: "the site lost its metadata", EndsWithList: true, OldFile: name + "*"})
	}
	return losses, readErr
}

// isListed reports whether a file is certainly in its directory, even if its inode cannot be read.
func isListed(name string) bool {
	entries, _ := os.ReadDir(filepath.Dir(name))
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == filepath.Base(name) })
}

// readLossFile returns the losses of LossFile that have not ended. A damaged file counts as one, from the time of the file.
func readLossFile(dir string, now time.Time) ([]Loss, error) {
	name := filepath.Join(dir, LossFile)
	info, err := os.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil && !isListed(name) {
		return nil, err
	}
	record := lossRecord{At: now, Problem: LossFile + ", which has the details, cannot be read"}
	if err == nil {
		record.At = info.ModTime()
	}
	if b, err := durable.ReadFile(name); err == nil {
		_ = json.Unmarshal(b, &record) // what cannot be read keeps its default
	}
	if len(record.Losses) == 0 {
		record.Losses = []Loss{{At: record.At, Cause: record.Problem, OldFile: name}}
	}
	return slices.DeleteFunc(record.Losses, func(l Loss) bool { return !l.EndsWithList && now.Sub(l.At) >= reportTTL }), nil
}

// EndListLosses deletes the losses with EndsWithList. Like RecordLoss, it must not be called concurrently.
func EndListLosses(dir string, now time.Time) error {
	if err := durable.RemoveWithCopy(filepath.Join(dir, reseededFile)); err != nil {
		return err
	}
	losses, err := readLossFile(dir, now)
	if err != nil {
		return err
	}
	return writeLossFile(dir, slices.DeleteFunc(losses, func(l Loss) bool { return l.EndsWithList }))
}
