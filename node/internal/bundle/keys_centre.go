package bundle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// centreKeys records what a site's centre has said about its keys over the link.
type centreKeys struct {
	Current []string `json:"current,omitempty"` // IDs
	// Retired are IDs that stay refused, even if the centre returns to a backup. The oldest come first.
	Retired []string `json:"retired,omitempty"`
	// Allow is what the site could pull when it enrolled. It is empty if an earlier release enrolled it.
	Allow []string `json:"allow,omitempty"`
}

func (s *Service) centreKeys() settings.Table[centreKeys] {
	return settings.Table[centreKeys]{Prefix: "bundle-centre/", Noun: "lists of the centre's keys", Max: 1, Log: s.cfg.Log}
}

func (s *Service) loadCentreKeys(from settings.Reader) (centreKeys, error) {
	rows, err := s.centreKeys().Rows(from)
	if err != nil || len(rows) == 0 {
		return centreKeys{}, err
	}
	return rows[0].Value, nil
}

// TrustCentre trusts the keys in a site's enrolment for what the site may pull, and records its name. A key that
// cannot be trusted does not prevent the enrolment.
func (s *Service) TrustCentre(ctx context.Context, enrolment sitelist.EnrolResponse) error {
	refusal, err := s.replaceCentreKeys(ctx, sitelist.Identity{BundleKeys: enrolment.SigningKeys}, enrolment.Allow)
	if err != nil {
		return err
	}
	if refusal != nil {
		s.cfg.Log.Warn("a signing key of the centre is not trusted; see flotilla bundle trust", "reason", refusal)
	}
	return s.recordSiteName(ctx, "", enrolment.Name)
}

// FollowCentreKeys trusts the keys that a poll has brought, in place of the centre's earlier ones. A new key gets the
// repositories of the key that it replaces. A key that was narrowed or removed at the site stays so.
func (s *Service) FollowCentreKeys(ctx context.Context, identity sitelist.Identity) error {
	refusal, err := s.replaceCentreKeys(ctx, identity, nil)
	return cmp.Or(err, refusal)
}

// replaceCentreKeys removes the centre's earlier keys, even if it returns a refusal of a new one. enrolledFor is nil
// except during an enrolment, where it sets the repositories of all the keys.
func (s *Service) replaceCentreKeys(ctx context.Context, identity sitelist.Identity, enrolledFor []string) (refusal, err error) {
	_, err = settings.Update(ctx, s.cfg.Settings, "", func(p *settings.Plan) error {
		known, knownErr := s.loadCentreKeys(p)
		trusted, err := s.trustedKeys().Rows(p)
		if err := cmp.Or(knownErr, err); err != nil {
			return err
		}
		next := centreKeys{Retired: mergeRetired(known.Retired, identity.RetiredKeys), Allow: known.Allow}
		patterns := known.Allow
		for _, row := range trusted {
			if slices.Contains(next.Retired, row.ID) || (slices.Contains(known.Current, row.ID) && !slices.Contains(identity.BundleKeys, row.Value.Public)) {
				patterns = row.Value.Allow
				if err := s.trustedKeys().Delete(p, row.ID); err != nil {
					return err
				}
			}
		}
		refusal = nil
		if enrolledFor != nil {
			next.Allow = enrolledFor
			patterns = enrolledFor
		}
		for _, key := range identity.BundleKeys {
			public, err := format.ParsePublicKey(key)
			isTrusted := slices.ContainsFunc(trusted, func(row settings.Row[trustedKey]) bool { return row.Value.Public == key })
			switch {
			case err != nil:
			case slices.Contains(next.Retired, public.ID()):
				err = fmt.Errorf("the centre signs with the key %s, which it had replaced: run flotilla bundle key --replace there", public.ID())
			case enrolledFor == nil && (isTrusted || slices.Contains(known.Current, public.ID())):
			case len(patterns) == 0:
				err = errors.New("the site cannot tell which key the centre's replaces: run flotilla bundle trust at the site")
			default:
				err = s.trustedKeys().Put(p, public.ID(), trustedKey{Public: key, Allow: patterns})
			}
			refusal = cmp.Or(refusal, err)
			if err == nil {
				next.Current = append(next.Current, public.ID())
			}
		}
		if reflect.DeepEqual(known, next) {
			return nil
		}
		return s.centreKeys().Put(p, "keys", next)
	})
	return refusal, err
}

func mergeRetired(known, added []string) []string {
	all := slices.Clone(known)
	for _, id := range added {
		if !slices.Contains(all, id) {
			all = append(all, id)
		}
	}
	return all[max(0, len(all)-maxTrustedKeys):]
}

// speaksForCentre reports whether the bundle is for this site, and has a key that came over the link and whose
// repositories nobody has changed at the site. Such a bundle may do what a polled list may.
func (r *importRun) speaksForCentre(patterns []string) bool {
	known, err := r.loadCentreKeys(r.cfg.Settings)
	return err == nil && r.bundle.Scope.Site != "" && slices.Contains(known.Current, r.bundle.Key.ID()) && slices.Equal(patterns, known.Allow)
}

// compileRights returns a function that reports whether the bundle may change a repository, if its key is trusted
// for patterns. The centre may have given the site more repositories since the enrolment.
func (r *importRun) compileRights(patterns []string) (func(repo string) bool, error) {
	isAllowed, err := compilePatterns(patterns)
	if err != nil || r.cfg.CheckFromCentre == nil || !r.speaksForCentre(patterns) {
		return isAllowed, err
	}
	return func(repo string) bool { return isAllowed(repo) || r.cfg.CheckFromCentre(repo) == nil }, nil
}

// takeIdentity applies the identity in a bundle for this site, unless that has a newer one. It removes replaced
// keys, but adds none: a stolen key could otherwise name its own successor.
func (r *importRun) takeIdentity(ctx context.Context) error {
	directives := r.bundle.List.Directives
	if stored, _ := r.cfg.Applier.Listed(""); r.bundle.Scope.Site == "" || directives == nil || directives.Hash != stored.Directed().Hash {
		return nil
	}
	identity := directives.Identity
	patterns, err := r.findAllowedPatterns(ctx, r.bundle.Key)
	if err != nil {
		return err
	}
	if err := edge.OfferIdentity(ctx, r.cfg.Settings, identity, r.speaksForCentre(patterns) && !r.opts.AllowOlder); err != nil {
		return err
	}
	for _, id := range identity.RetiredKeys {
		if err := r.Distrust(ctx, "", id); err != nil && !errors.Is(err, oci.ErrNotFound) {
			return err
		}
	}
	return nil
}

// describeRetiredTrust returns a problem for an inventory if the site trusts a key that its list calls replaced.
func (s *Service) describeRetiredTrust() (string, error) {
	list, _ := s.cfg.Applier.Listed("")
	trusted, err := s.trustedKeys().Rows(s.cfg.Settings)
	for _, row := range trusted {
		if slices.Contains(list.Directed().Identity.RetiredKeys, row.ID) {
			return "it trusts a replaced key: run flotilla bundle trust " + row.ID + " --remove there", nil
		}
	}
	return "", err
}
