package prefetch

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// MaxPins limits the pins of a mesh, because each may be tried on every blob.
const MaxPins = 256

func (s *Service) pinTable() settings.Table[admin.Pin] {
	return settings.Table[admin.Pin]{Prefix: "pin/", Noun: "pins", Max: MaxPins, Log: s.cfg.Log}
}

// pinRowID returns the ID under which a pin is stored.
func pinRowID(p admin.Pin) string {
	sum := sha256.Sum256([]byte(p.Zone + "\x00" + p.Repo + "\x00" + p.Tag))
	return hex.EncodeToString(sum[:16])
}

// pinSet is an immutable snapshot of the pins.
type pinSet struct {
	all []pin // sorted by zone, repository and tag
	own []pin // those for this node's zone
}

// currentPins returns the pins in this node's replica.
func (s *Service) currentPins() (*pinSet, error) {
	return s.pins.Get(s.cfg.Settings.Version, func() (*pinSet, error) { return s.loadPins(s.cfg.Settings) })
}

// loadPins reads and compiles the pins. It resolves their patterns again, because an earlier
// version may have stored a pin, or its upstream may have been added after it.
func (s *Service) loadPins(from settings.Reader) (*pinSet, error) {
	resolve, err := s.cfg.Mirror.PatternResolver(from)
	if err != nil {
		return nil, err
	}
	all, err := settings.Compile(s.pinTable(), from, func(row settings.Row[admin.Pin]) (pin, error) {
		repo, _ := resolve(row.Value.Repo)
		return compilePin(row.Value, repo)
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b pin) int {
		return cmp.Or(cmp.Compare(a.Zone, b.Zone), cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Tag, b.Tag))
	})
	return &pinSet{all: all, own: slices.DeleteFunc(slices.Clone(all), func(p pin) bool { return p.Zone != s.cfg.Zone })}, nil
}

// Pins implements api.Pinner.
func (s *Service) Pins(ctx context.Context) ([]admin.Pin, error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return nil, err
	}
	return pinKind{s}.List(settings.NewPlan(s.cfg.Settings))
}

// AddPin implements api.Pinner.
func (s *Service) AddPin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error) {
	result, err := settings.Put(ctx, s.cfg.Settings, actor, pinKind{s}, p)
	return admin.PinChange(result), err
}

// RemovePin implements api.Pinner. The worker releases the pin's images when it sees the change.
func (s *Service) RemovePin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error) {
	result, err := settings.Delete(ctx, s.cfg.Settings, actor, pinKind{s}, p)
	return admin.PinChange(result), err
}

// Section returns the pins as a section of the configuration document. It must follow the upstreams.
func (s *Service) Section() settings.Section { return settings.ListSection("pins", pinKind{s}) }

// pinKind validates and stages pins. It implements settings.Kind.
type pinKind struct{ s *Service }

// List implements settings.Kind.
func (k pinKind) List(plan *settings.Plan) (pins []admin.Pin, err error) {
	set, err := k.s.loadPins(plan)
	if err != nil {
		return nil, err
	}
	for _, p := range set.all {
		pins = append(pins, p.Pin)
	}
	return pins, nil
}

// Normalize implements settings.Kind. It gives mirrored repositories their names in the mesh, as
// for a sync: docker.io/alpine becomes docker.io/library/alpine.
func (k pinKind) Normalize(plan *settings.Plan, p admin.Pin) (admin.Pin, error) {
	if !k.s.cfg.IsValidZone(p.Zone) {
		return p, oci.ErrUnsupported.Because("%.80q is not a valid zone: use letters, digits, dots, dashes and underscores, at most 63", p.Zone)
	}
	resolve, err := k.s.cfg.Mirror.PatternResolver(plan)
	if err != nil {
		return p, err
	}
	p.Repo, _ = resolve(p.Repo)
	return p, p.Check()
}

// Describe implements settings.Kind.
func (pinKind) Describe(p admin.Pin) (id, line string) { return p.String(), "pin: " + p.String() }

// Put implements settings.Kind. A zone without members only causes a warning, because its first
// node may join later.
func (k pinKind) Put(ctx context.Context, plan *settings.Plan, p admin.Pin) error {
	if !slices.ContainsFunc(k.s.cfg.Catalog.Members(), func(m metadata.Member) bool { return m.Zone == p.Zone }) {
		plan.Warnf("no member is in zone %s: the pin has no effect until one joins", p.Zone)
	}
	if matches, err := k.mayMatchImage(ctx, plan, p); err != nil {
		return err
	} else if !matches {
		plan.Warnf("no image matches the pin now; check the patterns, unless the images are pushed later")
	}
	if stored, err := k.List(plan); err != nil || slices.Contains(stored, p) {
		return err
	}
	return k.s.pinTable().Put(plan, pinRowID(p), p)
}

// mayMatchImage reports whether p covers an image of the mesh, or names one that an upstream may have.
func (k pinKind) mayMatchImage(ctx context.Context, plan *settings.Plan, p admin.Pin) (found bool, err error) {
	resolve, err := k.s.cfg.Mirror.PatternResolver(plan)
	if err != nil {
		return false, err
	}
	repo, isMirrored := resolve(p.Repo)
	compiled, err := compilePin(p, repo)
	if err != nil || isMirrored && compiled.isExact() {
		return true, err
	}
	err = k.s.cfg.Catalog.Images(ctx, func(repo string) bool {
		return !found && compiled.repos.Match(oci.Components(repo))
	}, func(_ string, _ digest.Digest, tags []string) bool {
		found = found || compiled.coversTags(tags)
		return !found
	})
	return found, err
}

// Delete implements settings.Kind. It accepts the pin as it is stored, or as it was typed.
func (k pinKind) Delete(_ context.Context, plan *settings.Plan, p admin.Pin) error {
	stored, err := k.List(plan)
	if err != nil {
		return err
	}
	normalized, _ := k.Normalize(plan, p) // an invalid pin is not found
	for _, spelling := range []admin.Pin{p, normalized} {
		if slices.Contains(stored, spelling) {
			k.releaseAfterCommit(plan, spelling)
			return k.s.pinTable().Delete(plan, pinRowID(spelling))
		}
	}
	return oci.ErrNotFound.Because("there is no pin %.400s", p)
}

// releaseAfterCommit releases the links that a removed pin got below feature level 7. The worker
// cannot tell later that they were a pin's.
func (k pinKind) releaseAfterCommit(plan *settings.Plan, p admin.Pin) {
	plan.AfterCommit(func(ctx context.Context, _ *settings.Result) error {
		repo := p.Repo
		if resolve, err := k.s.cfg.Mirror.PatternResolver(plan); err == nil {
			repo, _ = resolve(repo)
		}
		if removed, err := compilePin(p, repo); err == nil {
			k.s.cfg.Mirror.ReleaseUnclassified(ctx, removed.repos, removed.coversTags, k.s.AnyZonePins)
		}
		return nil
	})
}
