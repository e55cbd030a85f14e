package state

import (
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Site records describe the sites that follow this mesh. Like settings, they are opaque values with
// revisions. They are a kind of their own because there are tens of thousands: they do not count
// against the limits of settings, and a change does not make nodes parse their settings again.

// Limits of one entry. They affect its result, so changing them requires a new feature level. The
// proposer limits the number of records.
const (
	maxSiteChanges    = 4096
	maxSiteRecordSize = 32 << 10
)

// applySites writes and deletes site records atomically, provided that each has the expected revision.
func (t *tx) applySites(op *wire.Sites) (decision, error) {
	if CheckSiteChanges(op.Changes) != nil {
		return decision{verdict: badRequest}, nil
	}
	var changes []*wire.SiteChange
	for _, c := range op.Changes {
		if c.Requires != "" {
			if exists, err := get(t.batch, siteKey(c.Requires), nil); err != nil {
				return decision{}, err
			} else if !exists {
				continue
			}
		}
		var old settingRecord
		if _, err := get(t.batch, siteKey(c.Key), func(v []byte) (err error) {
			old, err = decodeSetting(v)
			return err
		}); err != nil {
			return decision{}, err
		}
		if c.Revision != nil && *c.Revision != old.revision {
			return decision{verdict: revisionMismatch}, nil
		}
		changes = append(changes, c)
	}
	for _, c := range changes {
		if err := t.setSiteRecord(c); err != nil {
			return decision{}, err
		}
		t.changedSites = append(t.changedSites, c.Key)
	}
	return decision{}, nil
}

func (t *tx) setSiteRecord(c *wire.SiteChange) error {
	if c.Value == nil {
		return t.deleteKeys(siteKey(c.Key))
	}
	return t.batch.Set(siteKey(c.Key), settingRecord{revision: t.progress.index, value: c.Value}.encode(), nil)
}

// CheckSiteChanges returns an error unless changes are within the limits and have distinct, valid
// keys. It does not read the state.
func CheckSiteChanges(changes []*wire.SiteChange) error {
	if len(changes) == 0 || len(changes) > maxSiteChanges {
		return oci.ErrDenied.Because("one change has 1 to %d site records", maxSiteChanges)
	}
	size := 0
	seen := make(map[string]bool, len(changes))
	for _, c := range changes {
		size += len(c.Key) + len(c.Value) + len(c.Requires)
		if !isValidSettingKey(c.Key) || seen[c.Key] || len(c.Value) > maxSiteRecordSize || size > maxSettingsChangeSize {
			return oci.ErrDenied.Because("the site record %.80q is malformed, repeated or too large", c.Key)
		}
		seen[c.Key] = true
	}
	return nil
}

// notifySites calls Config.OnSites. It runs on Raft's FSM goroutine, before the applied index advances.
func (s *State) notifySites(keys []string) {
	if s.onSites != nil {
		s.onSites(keys)
	}
}

// notifyTags calls Config.OnTags. It runs on Raft's FSM goroutine, before the applied index advances.
func (s *State) notifyTags(manifests []manifestEvent, links []linkEvent, hasUnknownChanges bool) {
	if s.onTags == nil {
		return
	}
	for _, m := range manifests {
		s.onTags(m.repo)
	}
	for _, e := range links {
		if !e.isReleased { // deleted tags and manifests are among these
			s.onTags(e.repo)
		}
	}
	if hasUnknownChanges {
		s.onTags("")
	}
}
