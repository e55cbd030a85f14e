package sealed

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// Member is a member's report about the files that it has loaded. Only Name is set if it has not answered.
type Member struct {
	Name               string    `json:"-"`
	SecretIDs          []string  `json:"secretIDs"` // see trust.Trust.SecretIDs
	TLSKeyID           string    `json:"tlsKeyID,omitempty"`
	CertificateExpires time.Time `json:"certificateExpires,omitzero"`
}

func (m Member) isSilent() bool { return len(m.SecretIDs) == 0 }

// Sites are the sites of a centre; fleet.Centre implements it. Both methods return, by the name of each site, why it
// has not confirmed the centre's current key, or "" if it has.
type Sites interface {
	SurveyTrust(ctx context.Context) (map[string]string, error)
	// ListKnownTrust asks no other node, so it may miss a recent confirmation.
	ListKnownTrust() (map[string]string, error)
}

// Config holds the dependencies of a Service. All fields are required.
type Config struct {
	Sealer   *Sealer
	Settings settings.Store
	// AskMembers returns all members, including this node.
	AskMembers func(ctx context.Context) []Member
	Sites      Sites
	Now        func() time.Time
}

// Service finds what is open in a change of the mesh's secret, and after a theft. It implements api.Secrets.
type Service struct {
	cfg    Config
	values settings.Cache[valueFindings]
}

// New returns a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg} }

// valueFindings has the findings that follow from this node's replica and secrets alone. It is immutable.
type valueFindings struct {
	stolen stolenSet
	open   []admin.OpenSecret // without accepted ones
}

func (s *Service) loadValues() (valueFindings, error) {
	return s.values.Get(s.cfg.Settings.Version, func() (found valueFindings, err error) {
		if found.stolen, err = s.loadStolen(s.cfg.Settings); err != nil {
			return found, err
		}
		for _, k := range s.cfg.Sealer.kinds {
			if k.List == nil || (k.Purpose == "" && found.stolen.record == nil) {
				continue
			}
			secrets, err := k.List(s.cfg.Settings)
			if err != nil {
				return found, err
			}
			for _, secret := range secrets {
				found.open = append(found.open, s.assessValue(k, secret, found.stolen)...)
			}
		}
		found.open = slices.DeleteFunc(slices.Compact(found.open), found.stolen.record.accepts) // an owner may have several values
		return found, nil
	})
}

// newItem returns an open item whose action is to replace the value.
func (s *Service) newItem(kind, owner, state, why string) admin.OpenSecret {
	item := admin.OpenSecret{ID: joinID(kind, owner), Kind: kind, State: state, Why: why}
	if i := slices.IndexFunc(s.cfg.Sealer.kinds, func(k Kind) bool { return k.Name == kind }); i >= 0 {
		item.Action = strings.ReplaceAll(s.cfg.Sealer.kinds[i].Replace, "`", "")
	}
	return item
}

const whyStolen = "it has not been replaced since the theft"

// newUncomparedItem returns an open item that no replacement ends, because the stolen value is not known.
func (s *Service) newUncomparedItem(kind, owner, why string) admin.OpenSecret {
	item := s.newItem(kind, owner, admin.SecretUnknown, why)
	item.Action += "; then confirm that with flotilla secret accept"
	return item
}

func (s *Service) assessValue(k Kind, secret settings.Secret, stolen stolenSet) (open []admin.OpenSecret) {
	isExposed := stolen.record.isOpen() && stolen.record.IsExposed
	stolenItem := s.newItem(k.Name, secret.Owner, admin.SecretStolen, whyStolen)
	if isExposed {
		stolenItem.Why, stolenItem.Action = "the thief can read it while a member accepts the stolen secret", "change the mesh's secret first; then "+stolenItem.Action
	}
	if secret.Purpose == "" {
		if isExposed || stolen.hasHash(secret.Value) {
			open = append(open, stolenItem)
		}
		return open
	}
	text, isCurrent, err := s.cfg.Sealer.Unseal(secret.Purpose, secret.Value)
	switch why := stolen.explainUncompared(joinID(k.Name, secret.Owner)); {
	case k.Replace == "":
	case err == nil && (isExposed || stolen.hasText(text)):
		open = append(open, stolenItem)
	case why != "":
		open = append(open, s.newUncomparedItem(k.Name, secret.Owner, why))
	}
	switch {
	case err != nil && k.Replace != "":
		item := s.newItem(k.Name, secret.Owner, admin.SecretUnreadable, "it was encrypted with a secret that this node does not have")
		item.Action = "add that secret as the second line of the secret file, and restart the node; or " + item.Action
		open = append(open, item)
	case err == nil && !isCurrent:
		item := s.newItem(k.Name, secret.Owner, admin.SecretRotating, "it is encrypted with this node's second secret")
		item.Action = "keep both secrets; once all members have the same first one, restart one of them"
		open = append(open, item)
	}
	return open
}

func (s *Service) assessMembers(members []Member, stolen stolenSet) (open []admin.OpenSecret) {
	var keys []admin.OpenSecret
	for _, m := range slices.SortedFunc(slices.Values(members), func(a, b Member) int { return cmp.Compare(a.Name, b.Name) }) {
		switch {
		case m.isSilent():
			item := s.newItem(meshSecretKind, m.Name, admin.SecretUnknown, "the member does not answer")
			item.Action = "start it with the current secret, or remove it"
			open = append(open, item)
		case stolen.isAcceptedBy(m):
			open = append(open, s.newItem(meshSecretKind, m.Name, admin.SecretStolen, describeSecrets(m.SecretIDs)))
		case len(m.SecretIDs) > 1:
			item := s.newItem(meshSecretKind, m.Name, admin.SecretRotating, describeSecrets(m.SecretIDs))
			item.Action = "finish the rotation of the secret"
			open = append(open, item)
		}
		switch why := stolen.explainUncompared(joinID(tlsKeyKind, m.Name)); {
		case m.TLSKeyID == "":
		case stolen.hasHash([]byte(m.TLSKeyID)):
			keys = append(keys, s.newItem(tlsKeyKind, m.Name, admin.SecretStolen, "it is the same as before the theft, and the stolen node may have shared it"))
		case why != "":
			keys = append(keys, s.newUncomparedItem(tlsKeyKind, m.Name, why))
		}
	}
	if r := stolen.record; r != nil && s.cfg.Now().Before(r.CertificateExpires) {
		keys = append(keys, s.newItem(certificateKind, "", admin.SecretStolen, "the members' certificates were valid until "+r.CertificateExpires.UTC().Format(time.DateOnly)))
	}
	return append(open, keys...)
}

func describeSecrets(ids []string) string {
	if len(ids) == 1 {
		return fmt.Sprintf("the member uses the secret %.8s", ids[0])
	}
	return fmt.Sprintf("the member uses the secret %.8s, and also accepts %.8s", ids[0], ids[1])
}

func (s *Service) assessSites(trust map[string]string, values []admin.OpenSecret) (open []admin.OpenSecret) {
	isKeyStolen := slices.ContainsFunc(values, func(item admin.OpenSecret) bool {
		return item.Kind == SigningKeyKind && item.State == admin.SecretStolen
	})
	for _, name := range slices.Sorted(maps.Keys(trust)) {
		if isKeyStolen {
			open = append(open, s.newItem(siteKind, name, admin.SecretStolen, "it trusts the stolen key"))
		} else if trust[name] != "" {
			open = append(open, s.newItem(siteKind, name, admin.SecretUnknown, trust[name]))
		}
	}
	return open
}

// assess returns all that is open. It calls listSites only while a theft is.
func (s *Service) assess(members []Member, listSites func() (map[string]string, error)) (status admin.SecretStatus, err error) {
	found, err := s.loadValues()
	if err != nil {
		return status, err
	}
	record := found.stolen.record
	var trust map[string]string
	if record.isOpen() {
		if trust, err = listSites(); err != nil {
			return status, err
		}
	}
	if record != nil {
		status.Theft = &record.Theft
	}
	status.Open = slices.DeleteFunc(slices.Concat(s.assessMembers(members, found.stolen), found.open, s.assessSites(trust, found.open)), record.accepts)
	return status, nil
}

// Status asks all members, and returns what is open once this node has caught up with the leader.
func (s *Service) Status(ctx context.Context) (admin.SecretStatus, error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return admin.SecretStatus{}, err
	}
	return s.assess(s.cfg.AskMembers(ctx), func() (map[string]string, error) { return s.cfg.Sites.SurveyTrust(ctx) })
}
