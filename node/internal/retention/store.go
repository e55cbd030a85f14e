package retention

import (
	"cmp"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// Each table has one row.
const rowID = "current"

// rulesRecord is the stored section. It stays when the last rule is removed, because that too may
// shorten the retention of untagged images, and so needs the wait.
type rulesRecord struct {
	Rules     []admin.RetentionRule `json:"rules"`
	Confirmed int                   `json:"confirmed,omitempty"` // due tags that were confirmed with the change
}

func rulesTable() settings.Table[rulesRecord] {
	return settings.Table[rulesRecord]{Prefix: "retention/", Noun: "lists of retention rules", Max: 1}
}

// progressRecord says how far one revision of the rules has come. It outlasts a change of the leader.
type progressRecord struct {
	RulesRevision uint64    `json:"rulesRevision"`
	Starts        time.Time `json:"starts,omitzero"`     // end of the wait; zero until the leader has seen the rules
	Confirmed     int       `json:"confirmed,omitempty"` // due tags that the guard lets pass, until a pass has removed them
	Held          int       `json:"held,omitempty"`      // due tags, while the guard holds them back
	IsActive      bool      `json:"active,omitempty"`    // the wait is over, and the guard holds nothing back
	IsSettled     bool      `json:"settled,omitempty"`   // a pass has removed all that was due
}

func progressTable() settings.Table[progressRecord] {
	return settings.Table[progressRecord]{Prefix: "retention-progress/", Noun: "records of retention", Max: 1}
}

// policy is all that decides about tags.
type policy struct {
	rules      ruleList
	protection deletion.Protection // may be zero if there are no rules
}

// snapshot is the policy and its progress as of one state of the settings. It is immutable.
type snapshot struct {
	policy
	progress       progressRecord
	rulesRevision  uint64 // 0 if the mesh has never had rules
	latestRevision uint64 // of both records
}

func (s *Service) currentSnapshot() (*snapshot, error) {
	return s.snapshot.Get(s.cfg.Settings.Version, func() (*snapshot, error) { return s.loadSnapshot(s.cfg.Settings) })
}

func (s *Service) loadSnapshot(from settings.Reader) (current *snapshot, err error) {
	current = new(snapshot)
	stored, rules, err := s.loadRules(from)
	if err != nil || stored.Revision == 0 {
		return current, err
	}
	if current.protection, err = s.cfg.Protection(from); err != nil {
		return nil, err
	}
	current.rules, current.rulesRevision, current.latestRevision = rules, stored.Revision, stored.Revision
	current.progress = progressRecord{RulesRevision: stored.Revision, Confirmed: stored.Value.Confirmed}
	rows, err := progressTable().Rows(from)
	if err != nil || len(rows) == 0 {
		return current, err
	}
	switch row := rows[0]; {
	case row.Revision <= stored.Revision: // a restore gives all settings one revision, and voids the confirmation
		current.progress.Confirmed = 0
	case row.Value.RulesRevision == stored.Revision:
		current.progress, current.latestRevision = row.Value, row.Revision
	}
	return current, nil
}

// loadRules returns the stored row, which is zero if there is none, and its compiled rules.
func (s *Service) loadRules(from settings.Reader) (stored settings.Row[rulesRecord], rules ruleList, err error) {
	rows, err := rulesTable().Rows(from)
	if err != nil || len(rows) == 0 {
		return stored, nil, err
	}
	rules, problems := compileRules(rows[0].Value.Rules, time.Nanosecond) // the lower limits applied when they were stored
	if len(problems) > 0 {
		return stored, nil, fmt.Errorf("read the retention rules: %s: %s", problems[0].Path, problems[0].Text)
	}
	return rows[0], rules, nil
}

// isPaused reports whether the wait or the guard keeps everything, untagged images included.
func (c *snapshot) isPaused() bool { return c.rulesRevision != 0 && !c.progress.IsActive }

// stageProgress adds a write of the new progress record (next) to p. It returns errOvertaken if the rules or
// their progress have changed since the given snapshot was read.
func (s *Service) stageProgress(p *settings.Plan, was *snapshot, next progressRecord) error {
	current, err := s.loadSnapshot(p)
	if err == nil && current.latestRevision != was.latestRevision {
		err = errOvertaken
	}
	return cmp.Or(err, progressTable().Put(p, rowID, next))
}
