package repair

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/flotilla-registry/flotilla/node/durable"
)

// lossFile, within Config.Dir, holds a Report on each member of a mesh that has continued from a non-voter's copy.
const lossFile = "loss.json"

// RecordLoss stores in dir that confirmed changes may be lost.
func RecordLoss(dir, description string, now time.Time) error {
	b, err := json.Marshal(Report{At: now, Problem: description, HasLostChanges: true})
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, lossFile), b)
}

// DescribeLoss returns the warning about a loss that was recorded within reportTTL, or "". A damaged record counts
// from the time of its file.
func DescribeLoss(dir string, now time.Time) string {
	name := filepath.Join(dir, lossFile)
	info, err := os.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	r := Report{At: now, Problem: "confirmed changes may be lost"}
	if err == nil {
		r.At = info.ModTime()
	}
	if b, err := os.ReadFile(name); err == nil {
		_ = json.Unmarshal(b, &r) // what cannot be read keeps its default
	}
	end := r.At.Add(reportTTL)
	if !now.Before(end) {
		return ""
	}
	return fmt.Sprintf("%s; this node collects no blobs until %s UTC, or until you delete %s", r.Problem, end.UTC().Format(time.DateTime), name)
}
