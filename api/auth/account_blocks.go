package auth

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// A block belongs to a name, not to an account, and is no section of the configuration document. So it
// outlasts the removal of the account and every document. Names are compared in lower case, because
// identity providers and token servers may accept any spelling of a name.

// blockPrefix is followed by the result of encodeBlockID, and holds a blockRecord.
const blockPrefix = "account-block/"

// encodeBlockID returns a name in lower case as a part of a key. Keys are ASCII, so a subject of the token
// server with other letters is encoded, after an "=", with which no name starts.
func encodeBlockID(name string) string {
	if utf8.RuneCountInString(name) == len(name) {
		return name
	}
	return "=" + base64.RawURLEncoding.EncodeToString([]byte(name))
}

func decodeBlockID(id string) string {
	if encoded, ok := strings.CutPrefix(id, "="); ok {
		if name, err := base64.RawURLEncoding.DecodeString(encoded); err == nil {
			return string(name)
		}
	}
	return id
}

const (
	maxBlockedNames      = 2000
	maxBlockReasonLength = 200 // in bytes
	// maxBlockedSubjectLength is the longest result of formatSubject.
	maxBlockedSubjectLength = 128
)

// blockRecord is the stored form of a block.
type blockRecord struct {
	Reason string    `json:"reason,omitempty"`
	By     string    `json:"by,omitempty"`
	Since  time.Time `json:"since"`
	// Owner is the person who had the name at the identity provider, and is refused under any other name too.
	Owner ssoIdentity `json:"owner,omitzero"`
}

func blocksTable() settings.Table[blockRecord] {
	return settings.Table[blockRecord]{Prefix: blockPrefix, Noun: "blocked names", Max: maxBlockedNames}
}

var errBlocked = oci.ErrUnauthorized.Because("this name is blocked; ask an administrator of the registry")

// loadWithdrawals adds the blocked and the removed names to s. Call it after reading the roster, which
// every block rewrites.
func (s *snapshot) loadWithdrawals(from settings.Reader) error {
	records, err := from.List(blockPrefix)
	if err != nil {
		return err
	}
	s.blocks = map[string]blockRecord{}
	for _, record := range records {
		if id, ok := strings.CutPrefix(record.Key, blockPrefix); ok {
			var rec blockRecord
			_ = json.Unmarshal(record.Value, &rec) // the key alone blocks the name
			s.blocks[decodeBlockID(id)], s.blockRevision = rec, max(s.blockRevision, record.Revision)
		}
	}
	shards, err := removalsTable().shards().Rows(from)
	s.removals = map[string]removalRecord{}
	for _, shard := range shards {
		maps.Copy(s.removals, shard.Value)
		s.removalRevision = max(s.removalRevision, shard.Revision)
	}
	return err
}

func (s *snapshot) isBlocked(name string) bool {
	if len(s.blocks) == 0 {
		return false
	}
	_, ok := s.blocks[toLowerASCII(name)]
	return ok
}

// isOwnerBlocked reports whether a person of the identity provider was blocked under any name.
func (s *snapshot) isOwnerBlocked(owner ssoIdentity) bool {
	for _, rec := range s.blocks {
		if rec.Owner == owner {
			return true
		}
	}
	return false
}

// isShutOut reports whether a block or a removal refuses name. acc is its account, or nil.
func (s *snapshot) isShutOut(name string, acc *account) bool {
	return s.isBlocked(name) || s.isEndedByRemoval(name, acc)
}

func (rec blockRecord) toPublic(name string) admin.BlockedName {
	return admin.BlockedName{Name: name, Reason: rec.Reason, By: rec.By, Since: rec.Since}
}

func (s *snapshot) listBlockedNames() (names []admin.BlockedName) {
	for _, name := range slices.Sorted(maps.Keys(s.blocks)) {
		names = append(names, s.blocks[name].toPublic(name))
	}
	return names
}

// BlockRevision returns the revision of the newest block of a name that this node enforces, or 0 if there
// is none. A member with the same or a higher one enforces all blocks of this node.
func (a *Authority) BlockRevision() uint64 {
	s, err := a.currentSnapshot()
	if err != nil {
		return 0
	}
	return s.blockRevision
}

// WithdrawalRevision is BlockRevision, and also covers removed accounts.
func (a *Authority) WithdrawalRevision() uint64 {
	s, err := a.currentSnapshot()
	if err != nil {
		return 0
	}
	return max(s.blockRevision, s.removalRevision)
}

func isPrintable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !textfile.IsPrint(r) })
}

func checkNewBlock(in admin.NewBlockedName) error {
	name := toLowerASCII(in.Name)
	subject, isSubject := strings.CutPrefix(name, externalPrefix)
	switch {
	case isSubject && (subject == "" || len(name) > maxBlockedSubjectLength || !isPrintable(name) || strings.Contains(name, " ")):
		return oci.ErrUnsupported.Because("invalid subject %.80q: write it as the history and the logs do", in.Name)
	case !isSubject && !isValidLoginName(name):
		return oci.ErrUnsupported.Because("invalid name %.80q: %s; for any other subject of the token server, write %sSUBJECT as the logs do", in.Name, loginNameHint, externalPrefix)
	case len(in.Reason) > maxBlockReasonLength || !isPrintable(in.Reason):
		return oci.ErrUnsupported.Because("the reason must be one line of at most %d bytes", maxBlockReasonLength)
	}
	return nil
}

// Block refuses every login with a name, and ends those that exist. It destroys nothing, and keeps an
// earlier block of the name. It returns ErrConflict if no administrator would remain, unless in.Last is set.
func (m Manager) Block(ctx context.Context, in admin.NewBlockedName, dryRun bool) (out admin.NameBlocked, err error) {
	a := m.authority
	name := toLowerASCII(in.Name)
	if err := cmp.Or(m.AllowTeam(Admin, ""), checkNewBlock(in)); err != nil {
		return out, err
	}
	result, err := a.updatePlan(ctx, m.actorName(), func(p *settings.Plan, s *snapshot) (err error) {
		if out.Handover, err = a.findHandover(s, name); err != nil {
			return err
		}
		rec, exists := s.blocks[name]
		if !exists {
			rec = blockRecord{Reason: in.Reason, By: p.Actor(), Since: a.now().UTC().Truncate(time.Second), Owner: s.removals[name].Owner}
			if acc := s.accounts[name]; acc != nil {
				rec.Owner = acc.record.SSO
			}
		}
		out.Blocked = rec.toPublic(name)
		if err := a.reviewBlock(p, s, name, in.Last || dryRun); err != nil || exists || dryRun {
			return err
		}
		p.Stage(rosterChange(s.rosterRevision, name))
		return blocksTable().Put(p, encodeBlockID(name), rec)
	})
	if err != nil {
		return admin.NameBlocked{}, err
	}
	out.Everywhere = result.Everywhere
	out.Warnings = result.Warnings
	if a.listUnconfirmed != nil && !dryRun {
		out.Unconfirmed = a.listUnconfirmed(ctx)
	}
	return out, nil
}

// reviewBlock refuses a block that locks out the last administrator, and warns of one that may not do
// what is meant.
func (a *Authority) reviewBlock(p *settings.Plan, s *snapshot, name string, allowsLockout bool) error {
	// The groups in login.admins do not count here, because they may have no other member.
	if a.hasAdministratorExcept(s, "") && !a.hasAdministratorExcept(s, name) {
		if !allowsLockout {
			return oci.ErrConflict.Because("%s is the last administrator who can log in", name)
		}
		p.Warnf("%s is the last administrator; without it, managing the mesh needs the mesh's secret", name)
	}
	isName := func(other string) bool { return toLowerASCII(other) == name }
	switch {
	case a.hasNoAccounts(s):
		p.Warnf("the mesh has no accounts, so its clients have no names to block; add an administrator with flotilla user add NAME --admin")
	case !strings.HasPrefix(name, externalPrefix) && !slices.ContainsFunc(a.listAccountNames(s), isName):
		p.Warnf("this node knows no account %s; check the spelling, unless it is the name of a client certificate, a subject of the token server or a future account", name)
	}
	return nil
}

// Unblock lifts the block of a name. For a name without a block, it admits the client certificates and htpasswd
// lines that the removal of its account has ended. It returns ErrNotFound if there is nothing to lift.
func (m Manager) Unblock(ctx context.Context, name string) (admin.Done, error) {
	if err := m.AllowTeam(Admin, ""); err != nil {
		return admin.Done{}, err
	}
	name = toLowerASCII(name)
	result, err := m.authority.updatePlan(ctx, m.actorName(), func(p *settings.Plan, s *snapshot) error {
		acc, removal := s.accounts[name], s.removals[name]
		isEnded := (acc == nil && removal.EndsCertificate) || ((acc == nil || acc.kind == admin.SSOAccount) && removal.EndsHtpasswd)
		switch {
		case s.isBlocked(name) && isEnded:
			p.Warnf("the account %s was removed, so its client certificates and htpasswd lines stay refused; add the account again, or repeat this command to allow them", name)
			fallthrough
		case s.isBlocked(name):
			return blocksTable().Delete(p, encodeBlockID(name))
		case !isEnded:
			return oci.ErrNotFound.Because("the name %.80q is not blocked", name)
		}
		p.Warnf("client certificates and htpasswd lines of %s log in without the groups of the removed account, so rules for these groups no longer restrict them", name)
		return editRemoval(p, name, func(r *removalRecord) { r.EndsCertificate, r.EndsHtpasswd = false, false })
	})
	return admin.Done{Everywhere: result.Everywhere, Warnings: result.Warnings}, err
}
