package metadata

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/metadata/state"
)

// addCompacted adds to changes, which are from the newest, the revocations that the log may lack. Their records have no
// position, so it takes all from the log time since on. What it cannot read is left out of a list that is incomplete anyway.
func (l changeLog) addCompacted(changes []LoggedChange, since time.Time) []LoggedChange {
	if l.state == nil || since.IsZero() {
		return changes
	}

	changes = slices.Concat(changes, l.listAuditedChanges(changes, since), l.listRecordedDeletions(since))
	slices.SortStableFunc(changes, func(a, b LoggedChange) int { return b.Time.Compare(a.Time) })
	return changes
}

// listAuditedChanges returns the changes of settings in the audit trail that logged lacks, from the newest.
func (l changeLog) listAuditedChanges(logged []LoggedChange, since time.Time) (changes []LoggedChange) {
	timesLogged := map[string]int{} // by the details, which name the request
	for _, c := range logged {
		if c.Audit != nil {
			timesLogged[string(c.Audit.Details)]++
		}
	}

	query := AuditQuery{N: -1, Match: func(e AuditEntry) bool { return !e.Time.Before(since) }}
	for hasMore := true; hasMore; {
		var entries []AuditEntry
		entries, hasMore, _ = l.state.AuditTrail(context.Background(), query)
		for _, e := range entries {
			query.Before = e.Number
			if timesLogged[string(e.Details)] > 0 {
				timesLogged[string(e.Details)]--
			} else if change, hasDiff := l.toLoggedChange(e); hasDiff {
				changes = append(changes, change)
			}
		}
	}
	return changes
}

// toLoggedChange gives the change the present values of its settings. An entry without a diff, as of a download, is no change.
func (l changeLog) toLoggedChange(e AuditEntry) (_ LoggedChange, hasDiff bool) {
	var details struct {
		Diff []struct {
			Key       string
			OtherKeys []string
		}
		DiffOmitted int
	}
	_ = json.Unmarshal(e.Details, &details) // other details have no diff

	change := LoggedChange{Action: ActionConfigure, Time: e.Time.UTC(), Account: e.Account, Audit: &e}
	var keys []string
	for _, field := range details.Diff {
		keys = append(append(keys, field.Key), field.OtherKeys...)
	}
	for _, key := range slices.Compact(keys) {
		value, _ := l.state.SettingValue(key) // without it, the change is only named
		change.Edits = append(change.Edits, Edit{Key: key, After: value})
	}
	return change, len(keys)+details.DiffOmitted > 0
}

// listRecordedDeletions returns the deletions in the history that no later record undoes, from the newest. It omits pushes,
// because the history does not tell those of the mirror from those of clients.
func (l changeLog) listRecordedDeletions(since time.Time) (changes []LoggedChange) {
	isSetLater := map[imageName]bool{}
	for before, hasMore := uint64(0), true; hasMore; {
		var records []state.NameChange
		records, hasMore, _ = l.state.History(context.Background(), before, -1, nil)
		for _, r := range records {
			if r.Time.Before(since) {
				return changes
			}
			before = r.Number

			add := func(action Action, tag, digest string) {
				if r.By != RetentionActor && !isSetLater[imageName{r.Repository, tag, digest}] {
					c := LoggedChange{Action: action, Time: r.Time.UTC(), Account: r.By, Repo: r.Repository, Tag: tag, Digest: digest}
					changes = append(changes, c)
				}
			}
			switch r.Kind {
			case state.TagSet:
				isSetLater[imageName{repo: r.Repository, tag: r.Tags[0]}] = true
				isSetLater[imageName{repo: r.Repository, digest: r.Digest.String()}] = true
				continue
			case state.ManifestDeleted:
				add(ActionDelete, "", r.Before.String())
			case state.BlobDeleted:
				add(ActionDeleteBlob, "", r.Before.String())
			}
			for _, tag := range r.Tags {
				add(ActionDelete, tag, "")
			}
		}
	}
	return changes
}
