package retention

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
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
	Held          int       `json:"held,omitempty"`      // the number to confirm, while the guard holds deletions back
	IsActive      bool      `json:"active,omitempty"`    // the wait is over, and the guard holds nothing back
	IsSettled     bool      `json:"settled,omitempty"`   // a pass has removed all that was due

	Basis basis `json:"basis,omitzero"` // of the policy in the last pass; zero if written below level 8
	// Announced is the large deletion of the coming week, unless it is confirmed.
	Announced admin.LargeDeletion `json:"announced,omitzero"`
	// Allowed is the size of a large deletion that the guard lets pass until AllowedUntil.
	Allowed      int       `json:"allowed,omitempty"`
	AllowedUntil time.Time `json:"allowedUntil,omitzero"`
	// Unreachable names the members, separated by spaces, whose pulls are not known while something is due.
	Unreachable string `json:"unreachable,omitempty"`
}

// equals compares two records as they are stored.
func (p progressRecord) equals(other progressRecord) bool {
	a, errA := json.Marshal(p)
	b, errB := json.Marshal(other)
	return errA == nil && errB == nil && bytes.Equal(a, b)
}

func progressTable() settings.Table[progressRecord] {
	return settings.Table[progressRecord]{Prefix: "retention-progress/", Noun: "records of retention", Max: 1}
}

// basis has the inputs of a policy other than its rules.
type basis struct {
	KeepUntagged time.Duration `json:"keepUntagged,omitempty"`
	Protections  string        `json:"protections,omitempty"` // a hash of each line of Protection.Basis, separated by spaces
}

// lifts reports whether b lacks a protection of earlier.
func (b basis) lifts(earlier basis) bool {
	if b.Protections == earlier.Protections {
		return false
	}
	have := strings.Fields(b.Protections)
	return slices.ContainsFunc(strings.Fields(earlier.Protections), func(hash string) bool {
		_, isKept := slices.BinarySearch(have, hash)
		return !isKept
	})
}

// shortens reports whether b keeps untagged images for a shorter time than earlier.
func (b basis) shortens(earlier basis) bool {
	return b.KeepUntagged > 0 && (earlier.KeepUntagged == 0 || b.KeepUntagged < earlier.KeepUntagged)
}

func hashProtections(lines []string) string {
	hashes := make([]string, len(lines))
	for i, line := range lines {
		sum := sha256.Sum256([]byte(line))
		hashes[i] = hex.EncodeToString(sum[:6])
	}
	slices.Sort(hashes)
	return strings.Join(slices.Compact(hashes), " ")
}

// policy is all that decides about tags and untagged images.
type policy struct {
	rules      ruleList
	protection deletion.Protection
	basis      basis
	day        time.Duration // Config.LinkAge
}

func (s *Service) newPolicy(from settings.Reader, rules ruleList, keepUntagged time.Duration) (p policy, err error) {
	p = policy{rules: rules, day: s.cfg.LinkAge}
	p.protection, err = s.cfg.Protection(from)
	p.basis = basis{keepUntagged, hashProtections(p.protection.Basis)}
	return p, err
}

// snapshot is the policy and its progress as of one state of the settings. It is immutable.
type snapshot struct {
	policy
	progress       progressRecord
	rulesRevision  uint64 // 0 if the mesh has never had rules
	latestRevision uint64 // of both records
	// isLifted means that a protection has ended, or keepUntagged has become shorter, since the last pass.
	isLifted bool
}

// currentSnapshot returns the snapshot of this node's replica.
func (s *Service) currentSnapshot() (*snapshot, error) {
	current, err := s.snapshot.Get(s.cfg.Settings.Version, func() (*snapshot, error) { return s.loadSnapshot(s.cfg.Settings) })
	if err != nil || current.basis.KeepUntagged == s.readKeepUntagged() {
		return current, err
	}
	return s.withClusterState(*current), nil // keepUntagged changes without the settings
}

func (s *Service) readKeepUntagged() time.Duration {
	if s.cfg.Catalog == nil {
		return 0
	}
	return s.cfg.Catalog.Cluster().UntaggedAfter
}

// withClusterState returns c with the mesh's current keepUntagged.
func (s *Service) withClusterState(c snapshot) *snapshot {
	c.basis.KeepUntagged = s.readKeepUntagged()
	c.isLifted = c.basis.lifts(c.progress.Basis) || c.basis.shortens(c.progress.Basis)
	return &c
}

func (s *Service) loadSnapshot(from settings.Reader) (*snapshot, error) {
	// To a document, rules that cannot be decoded count as none, so that it can replace them. A pass would then
	// delete the untagged images that they keep.
	if _, err := rulesTable().AllRows(from); err != nil {
		return nil, err
	}

	stored, rules, err := s.loadRules(from)
	if err != nil {
		return nil, err
	}
	current := snapshot{rulesRevision: stored.Revision, latestRevision: stored.Revision}
	if current.policy, err = s.newPolicy(from, rules, 0); err != nil {
		return nil, err
	}
	current.progress = progressRecord{RulesRevision: stored.Revision, Confirmed: stored.Value.Confirmed}
	rows, err := progressTable().Rows(from)
	switch {
	case err != nil || len(rows) == 0:
	case rows[0].Revision <= stored.Revision: // a restore gives all settings one revision, and voids the confirmation
		current.progress.Confirmed = 0
	case rows[0].Value.RulesRevision == stored.Revision:
		current.progress, current.latestRevision = rows[0].Value, rows[0].Revision
	}
	return s.withClusterState(current), err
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

// hasProgress reports whether the leader keeps a progressRecord. The setting keepUntagged is the implicit last rule.
func (c *snapshot) hasProgress() bool {
	return c.rulesRevision != 0 || c.latestRevision != 0 || c.basis.KeepUntagged > 0
}

// isIdle reports whether the guard has nothing to judge.
func (c *snapshot) isIdle() bool {
	return len(c.rules) == 0 && c.basis.KeepUntagged <= 0
}

// isAtRest reports whether a pass of an idle policy would leave the progress as it is.
func (c *snapshot) isAtRest() bool {
	p := c.progress
	return !c.isPaused() && p.Basis.KeepUntagged == 0 && p.Unreachable == "" && p.Announced.Day.IsZero()
}

// isPaused reports whether the wait or the guard keeps everything, untagged images included.
func (c *snapshot) isPaused() bool { return c.hasProgress() && (!c.progress.IsActive || c.isLifted) }

// stageProgress adds a write of the new progress record (next) to p. It returns errOvertaken if the rules or
// their progress have changed since the given snapshot was read.
func (s *Service) stageProgress(p *settings.Plan, was *snapshot, next progressRecord) error {
	current, err := s.loadSnapshot(p)
	if err == nil && current.latestRevision != was.latestRevision {
		err = errOvertaken
	}
	return cmp.Or(err, progressTable().Put(p, rowID, next))
}
