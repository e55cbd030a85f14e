package offer

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// The earlier versions of lists stay well within the limits of metadata.Catalog.Change, so that they make no change fail.
const (
	maxVersionsBytes    = 250 << 10 // of one pin
	sharedVersionsBytes = 2 << 20   // divided among the lists by their sizes, whenever one changes
	maxChangeBytes      = 3 << 20   // of a transaction that stores versions
	maxSettingsBytes    = 12 << 20  // of all settings after it
	maxSettingsCount    = 9000
)

// earlierVersions are the lists that a pin has had, as differences from its current one. That is version 0, the one before is 1.
type earlierVersions struct {
	Count   int              `json:"count"`
	Oldest  []int            `json:"oldest"`  // for each current line, the version since which it is listed
	Removed []removedLine    `json:"removed"` // sorted by Newest
	Applied recall.ListTimes `json:"applied"` // Count+1 times
}

// removedLine is a line that the versions from Newest to Oldest have.
type removedLine struct {
	Line   string `json:"line"`
	Newest int    `json:"newest"`
	Oldest int    `json:"oldest"`
}

// versionTable has the same IDs as the table of pins. It is apart from them, because applying a document rewrites a pin.
func versionTable() settings.Table[earlierVersions] {
	return settings.Table[earlierVersions]{Prefix: "site-pin-versions/", Noun: "lists with earlier versions", Max: MaxPins}
}

// readRow returns the zero value if the table has no such row. It relies on IDs of equal length.
func readRow[T any](table settings.Table[T], from settings.Reader, id string) (value T, _ error) {
	table.Prefix += id
	rows, err := table.Rows(from)
	if len(rows) > 0 {
		value = rows[0].Value
	}
	return value, err
}

// readVersions returns the versions that precede p, which need not be stored yet, and the list that is stored.
func readVersions(from settings.Reader, p admin.SitePin) (earlierVersions, admin.NameList, error) {
	stored, pinErr := readRow(NewPinTable(nil), from, RowID(p))
	versions, err := readRow(versionTable(), from, RowID(p))
	if lines := stored.Names.Lines(); len(versions.Oldest) != len(lines) || len(versions.Applied) != versions.Count+1 {
		versions = earlierVersions{Oldest: make([]int, len(lines)), Applied: recall.ListTimes{{}}}
	}
	if stored.Names != "" && stored.Names != p.Names {
		versions = versions.replaceList(stored.Names.Lines(), p.Names.Lines())
	}
	return versions, stored.Names, cmp.Or(pinErr, err)
}

// replaceList returns the versions after the current lines were replaced with next, which is sorted.
func (v earlierVersions) replaceList(current, next []string) earlierVersions {
	after := earlierVersions{Count: v.Count + 1, Oldest: make([]int, len(next)), Applied: append(recall.ListTimes{{}}, v.Applied...)}
	for i, line := range current {
		if j, stays := slices.BinarySearch(next, line); stays {
			after.Oldest[j] = v.Oldest[i] + 1
		} else {
			after.Removed = append(after.Removed, removedLine{line, 1, v.Oldest[i] + 1})
		}
	}
	for _, old := range v.Removed {
		after.Removed = append(after.Removed, removedLine{old.Line, old.Newest + 1, old.Oldest + 1})
	}
	return after
}

// trimToSize drops the oldest versions until the rest takes at most size bytes, and reports whether that is possible.
func (v *earlierVersions) trimToSize(size int) bool {
	for v.Count = min(v.Count, admin.MaxKeepReleases); v.Count >= 0; v.Count-- {
		v.Applied = v.Applied[:v.Count+1]
		v.Removed = slices.DeleteFunc(v.Removed, func(line removedLine) bool { return line.Newest > v.Count })
		if encoded, _ := json.Marshal(v); len(encoded) <= size { // these types always encode
			return true
		}
	}
	return false
}

// StageVersions records the list that p replaces, and when. Call it after the plan has listed the pins, and before it stages p: the
// pin's revision then also guards what is read here.
func StageVersions(plan *settings.Plan, p admin.SitePin, now time.Time) error {
	if p.List == "" {
		return nil
	}
	versions, replaced, err := readVersions(plan, p)
	if err != nil || (replaced == "" && !p.Together) || replaced == p.Names {
		return err
	}
	if replaced == "" {
		versions.Oldest = make([]int, len(p.Names.Lines()))
	}
	versions.Applied[0] = now.UTC()
	plan.AfterStaging(func() error {
		if err := versionTable().Delete(plan, RowID(p)); err != nil {
			return err
		}
		room, err := measureRoom(plan, replaced)
		if err != nil {
			return err
		}
		fits := versions.trimToSize(room)
		if versions.Count <= 0 && replaced != "" {
			plan.Warnf("the settings have no room for the earlier image list of the pin %s, so a block cannot roll back to it", p)
		}
		if !fits {
			return nil
		}
		return versionTable().Put(plan, RowID(p), versions)
	})
	return nil
}

// measureRoom returns how many bytes the plan may add for the versions of a stored list.
func measureRoom(plan *settings.Plan, list admin.NameList) (int, error) {
	pins, pinErr := plan.ListStored(NewPinTable(nil).Prefix)
	stored, storedErr := plan.ListStored("")
	planned, err := plan.List("")
	if err := cmp.Or(pinErr, storedErr, err); err != nil || len(planned) >= maxSettingsCount {
		return 0, err
	}
	var pinBytes, totalBytes, changedBytes int
	for _, r := range pins {
		pinBytes += len(r.Value)
	}
	before := map[string][]byte{}
	for _, r := range stored {
		before[r.Key] = r.Value
	}
	for _, r := range planned {
		totalBytes += len(r.Key) + len(r.Value)
		if !bytes.Equal(before[r.Key], r.Value) {
			changedBytes += len(r.Key) + len(r.Value)
		}
	}
	share := int(sharedVersionsBytes * int64(len(list)) / int64(max(pinBytes, len(list), 1)))
	share = max(share, sharedVersionsBytes/MaxPins)
	return min(maxVersionsBytes, share, maxChangeBytes-changedBytes, maxSettingsBytes-totalBytes), nil
}
