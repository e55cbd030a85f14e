package upstreams

import (
	"cmp"
	"context"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Add applies edit to the upstream that has the host of spec. If there is none, it adds spec.
func (s *Store) Add(ctx context.Context, actor string, spec admin.Upstream, edit admin.UpstreamEdit) (settings.Result, error) {
	return settings.Add(ctx, s.cfg.Settings, actor, s, func(p *settings.Plan) (admin.Upstream, error) {
		set, err := s.LoadFrom(p)
		if err != nil {
			return spec, err
		}

		old := set.byFolder[FolderOf(spec.Host)]
		switch {
		case old == nil || old.Removed:
			return spec, nil
		case old.TakenOver || spec.TakenOver: // the upstream has no connection or loses it, so no secret is kept
			next := edit.Apply(old.Spec())
			next.TakenOver = spec.TakenOver
			return next, nil
		case old.Pending: // it is offline only until it has been added
			edit.Offline = &spec.Offline
		case old.Offline && edit.Offline == nil:
			p.Warnf("%s stays offline; to contact it, run flotilla upstream online %s", spec.Host, QuoteHost(spec))
		}
		return s.applyEdit(p, old, edit)
	})
}

// PutCentre stores the upstream through which a site reaches its centre. spec has all its settings.
func (s *Store) PutCentre(ctx context.Context, spec admin.Upstream) error {
	_, err := settings.Add(ctx, s.cfg.Settings, "", s, func(*settings.Plan) (admin.Upstream, error) { return spec, nil })
	return err
}

// Edit changes the fields of an upstream that edit names. It decrypts no secret in order to keep it, so it
// also repairs an upstream after a restore.
func (s *Store) Edit(ctx context.Context, actor, host string, edit admin.UpstreamEdit) (admin.Applied, error) {
	var removal string
	changes, result, err := settings.Edit(ctx, s.cfg.Settings, actor, s, func(p *settings.Plan) (admin.Upstream, error) {
		old, err := s.Find(p, host)
		if err != nil {
			return admin.Upstream{}, err
		}
		if err := old.checkEditable(); err != nil {
			return admin.Upstream{}, err
		}
		removal = ""
		if old.losesPassword(edit) {
			removal = "- upstream: " + old.Spec().Host + ", with a password\n"
		}
		return s.applyEdit(p, old, edit)
	})
	return admin.Applied{Changes: changes + removal, Everywhere: result.Everywhere, Warnings: result.Warnings}, err
}

// applyEdit returns old with the fields that edit names, and stages the secrets that it keeps.
func (s *Store) applyEdit(p *settings.Plan, old *Upstream, edit admin.UpstreamEdit) (admin.Upstream, error) {
	next := edit.Apply(old.Spec())

	// A URL such as https://HOST/v2/PREFIX names the prefix too.
	if _, path := splitURL(next.URL); edit.Prefix == nil && strings.HasPrefix(path, "v2/") {
		next.Prefix = ""
	}

	next, err := Normalize(next)
	if err != nil {
		return next, err
	}
	return next, s.carryOverSecrets(p, old, next, old.losesPassword(edit))
}

func (u *Upstream) losesPassword(edit admin.UpstreamEdit) bool {
	return len(u.Sealed) > 0 && edit.Password != nil && *edit.Password == ""
}

// checkEditable returns ErrConflict unless u has all its settings, and they are in effect.
func (u *Upstream) checkEditable() error {
	switch {
	case u.TakenOver:
		return oci.ErrConflict.Because("%s was taken over: first run flotilla upstream take-over --undo %s", u.Host, QuoteHost(u.Spec()))
	case u.Removed || u.Pending:
		return oci.ErrConflict.Because("%s is not mirrored now: add it with flotilla upstream add", u.Host)
	}
	return nil
}

// carryOverSecrets stages the stored secrets under the URL and the user of next, so that Put keeps them. A
// secret must not reach another server, so an edit that would have to drop one is refused.
func (s *Store) carryOverSecrets(p *settings.Plan, old *Upstream, next admin.Upstream, removesPassword bool) error {
	isSameServer := originOf(old.Spec()) == originOf(next)
	if !isSameServer && len(old.Sealed) > 0 && next.Username != "" && next.Password == "" && !removesPassword {
		return oci.ErrUnsupported.Because("the stored password for %s is not sent to another server: give it again with --password-stdin, or remove it with --username ''", old.Host)
	}
	needsCarrying := isSameServer && (old.URL != next.URL || old.Username != next.Username)
	if !needsCarrying && !removesPassword {
		return nil
	}
	return s.edit(p, next.Host, func(_ *Upstream, r *record) error {
		if isSameServer {
			r.URL = next.URL
			r.Username = next.Username
		}
		if removesPassword {
			r.Sealed = nil
		}
		return nil
	})
}

// originOf returns the scheme and the host to which the requests for an upstream go.
func originOf(u admin.Upstream) string {
	origin, _ := splitURL(cmp.Or(u.URL, "https://"+u.Host))
	return strings.ToLower(origin)
}

// warnOfWiderAccess warns if next admits repositories or zones that old kept out.
func warnOfWiderAccess(p *settings.Plan, old *Upstream, next admin.Upstream) {
	list := func(patterns []string) string { return "[" + strings.Join(patterns, ", ") + "]" }
	if oci.WidensFilter(old.Allow, next.Allow) {
		p.Warnf("this widens access: clients can now pull repositories of %s outside allow %s", old.Host, list(old.Allow))
	}
	if lifted := oci.UncoveredPatterns(old.Deny, next.Deny); len(lifted) > 0 {
		p.Warnf("this widens access: deny %s no longer keeps clients from those repositories of %s", list(lifted), old.Host)
	}
	if oci.WidensFilter(old.Zones, next.Zones) {
		p.Warnf("this removes a restriction: nodes outside the zones %s may now contact %s", list(old.Zones), old.Host)
	}
}

// setCommand returns the start of the command that changes u, for advice.
func (u *Upstream) setCommand() string {
	return "flotilla upstream set " + QuoteHost(u.Spec())
}

// QuoteHost returns the argument that names an upstream in an advised command.
func QuoteHost(spec admin.Upstream) string {
	if spec.Host == Wildcard {
		return "'*'"
	}
	return spec.Host
}
