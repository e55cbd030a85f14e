package edge

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// maxRecordedFlags is the number of nodes in centreRecord.Flags above which those that are down are forgotten.
const maxRecordedFlags = 64

// address is how a site reaches and verifies its centre.
type address struct {
	URL string `json:"url,omitempty"`
	CA  string `json:"ca,omitempty"` // PEM certificates to trust in addition to the system's
}

// or returns a, with its empty fields taken from other.
func (a address) or(other address) address {
	return address{cmp.Or(a.URL, other.URL), cmp.Or(a.CA, other.CA)}
}

// isDowngradeOf reports whether a would expose credentials that other encrypts.
func (a address) isDowngradeOf(other address) bool {
	return strings.HasPrefix(a.URL, "http:") && strings.HasPrefix(strings.ToLower(other.URL), "https:")
}

// seenFlags is what a node's --edge-of and --edge-ca were when it last polled.
type seenFlags struct {
	URL string        `json:"url"`
	CA  digest.Digest `json:"ca"`
}

// centreRecord is what a site knows of its centre beside the list. It is apart from the stored directives, which
// any trusted key can replace through a bundle.
type centreRecord struct {
	Offered sitelist.Identity `json:"offered,omitzero"`
	// Directives is the hash of the polled directives from which Offered is, or "" if it may be outdated.
	Directives string `json:"directives,omitempty"`
	// Adopted has the parts of an offer with which the centre has answered. They prevail over unchanged flags.
	Adopted address              `json:"adopted,omitzero"`
	Flags   map[string]seenFlags `json:"flags,omitempty"` // by node ID
	// Hosts are those at which the centre has answered, oldest first. Image references may still name them.
	Hosts []string `json:"hosts,omitempty"`
}

func centreTable() settings.Table[centreRecord] {
	return settings.Table[centreRecord]{Prefix: "edge-centre/", Noun: "centres", Max: 1}
}

// loadCentreRecord returns the stored record, which is zero if there is none.
func loadCentreRecord(from settings.Reader) (centreRecord, error) {
	rows, err := centreTable().Rows(from)
	if err != nil || len(rows) == 0 {
		return centreRecord{}, err
	}
	return rows[0].Value, nil
}

// updateCentreRecord applies change, which may be called repeatedly, and stores the record if it differs.
func updateCentreRecord(ctx context.Context, store settings.Store, change func(*centreRecord)) error {
	_, err := settings.Update(ctx, store, actor, func(p *settings.Plan) error {
		before, err := loadCentreRecord(p)
		if err != nil {
			return err
		}
		after := before
		after.Flags = maps.Clone(before.Flags)
		after.Hosts = slices.Clone(before.Hosts)
		change(&after)
		if reflect.DeepEqual(before, after) {
			return nil
		}
		return centreTable().Put(p, "centre", after)
	})
	return err
}

// adoptedDespite returns the adopted address without the parts whose flag was changed at a node. A change of the flag
// is the way back for a site that can no longer reach its centre.
func (r centreRecord) adoptedDespite(nodeID string, flags address) address {
	adopted := r.Adopted
	seen, wasSeen := r.Flags[nodeID]
	if (wasSeen && seen.URL != flags.URL && adopted.URL != flags.URL) || adopted.isDowngradeOf(flags) {
		adopted.URL = ""
	}
	if wasSeen && seen.CA != digest.FromString(flags.CA) && adopted.CA != flags.CA {
		adopted.CA = ""
	}
	return adopted
}

// recordFlags notes a node's flags, and drops what they override.
func (r *centreRecord) recordFlags(nodeID string, flags address, alive []string) {
	if seen, wasSeen := r.Flags[nodeID]; wasSeen && seen.URL != flags.URL {
		r.forgetOffer()
	}
	r.Adopted = r.adoptedDespite(nodeID, flags)
	if r.Flags == nil {
		r.Flags = map[string]seenFlags{}
	}
	if len(r.Flags) >= maxRecordedFlags {
		maps.DeleteFunc(r.Flags, func(id string, _ seenFlags) bool { return !slices.Contains(alive, id) })
	}
	r.Flags[nodeID] = seenFlags{flags.URL, digest.FromString(flags.CA)}
}

// forgetOffer keeps a former centre's offer from being used after the site may have turned to another.
func (r *centreRecord) forgetOffer() {
	r.Offered = sitelist.Identity{Names: r.Offered.Names}
	r.Directives = ""
}

func (r *centreRecord) recordHost(url string) {
	if host := sitelist.NameOfURL(url); host != "" && !slices.Contains(r.Hosts, host) {
		r.Hosts = append(r.Hosts[max(0, len(r.Hosts)+1-sitelist.MaxNames):], host)
	}
}

// OfferIdentity stores the identity in a bundle for this site. Unless the bundle's key came from the centre itself,
// only the names count: a key that is trusted for some repositories must not redirect the site's credentials.
func OfferIdentity(ctx context.Context, store settings.Store, identity sitelist.Identity, isKeyFromCentre bool) error {
	return updateCentreRecord(ctx, store, func(r *centreRecord) {
		before := r.Offered.Hash()
		r.Offered.Names = identity.Names
		if isKeyFromCentre {
			r.Offered.Revision = identity.Revision
			r.Offered.URL = identity.URL
			r.Offered.CA = identity.CA
		}
		if r.Offered.Hash() != before {
			r.Directives = ""
		}
	})
}

// CentreNames returns the hosts by which image references name the centre, the usual one first, and whether the
// site's list came in a bundle.
func (s *LedgerStore) CentreNames() (names []string, isFromBundle bool) {
	record, _ := loadCentreRecord(s.store) // no name is known while the settings cannot be read
	view := s.loadOrLast()
	return slices.Concat(record.Offered.Names, record.Hosts), view != nil && view.Scopes[""] != nil && !view.Scopes[""].IsPolled
}

// confirmIdentity returns the hash of identity for an inventory if the site has its names and, unless it has only
// bundles, its address. Otherwise it returns "". Package bundle checks the keys.
func (s *Site) confirmIdentity(identity sitelist.Identity) string {
	record, err := s.loadCentre()
	hasCentre, _ := s.cfg.Mirror.HasCentre()
	offered := address{identity.URL, identity.CA}
	if err != nil || !slices.Equal(record.Offered.Names, identity.Names) || (hasCentre && offered.or(record.Adopted) != record.Adopted) {
		return ""
	}
	return identity.Hash()
}
