package prefetch

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// MaxPins limits the pins of a mesh, because each may be tried on every blob.
const MaxPins = 256

func newPinTable(log *slog.Logger) settings.Table[admin.Pin] {
	return settings.Table[admin.Pin]{Prefix: "pin/", Noun: "pins", Max: MaxPins, Log: log}
}

func (s *Service) pinTable() settings.Table[admin.Pin] { return newPinTable(s.cfg.Log) }

// pinRowID returns the ID under which a pin is stored.
func pinRowID(p admin.Pin) string {
	if p.List != "" {
		p.Repo, p.Tag = "", p.List
	}
	sum := sha256.Sum256([]byte(p.Zone + "\x00" + p.Repo + "\x00" + p.Tag))
	return hex.EncodeToString(sum[:16])
}

// pinSet is an immutable snapshot of the pins.
type pinSet struct {
	stored    []admin.Pin // sorted like all, in which their lists are expanded
	all       []pin       // sorted by zone, list, repository and tag
	own       []pin       // those for this node's zone, and then those of its running images
	forSites  []pin       // the pins for sites that may cover mirrored images; they have no zone
	withSites []pin       // all, forSites, and those of running images

	followed map[followRule]pin       // one pin for each rule, of those that name an upstream
	outcomes map[string]followOutcome // by followRule.rowID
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
	var all []pin
	stored, err := settings.Compile(s.pinTable(), from, func(row settings.Row[admin.Pin]) (admin.Pin, error) {
		pins, err := expandPin(row.Value, resolve)
		all = append(all, pins...)
		return row.Value, err
	})
	if err != nil {
		return nil, err
	}
	compare := func(a, b admin.Pin) int {
		return cmp.Or(cmp.Compare(a.Zone, b.Zone), cmp.Compare(a.List, b.List), cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Tag, b.Tag))
	}
	slices.SortFunc(stored, compare)
	slices.SortFunc(all, func(a, b pin) int { return compare(a.Pin, b.Pin) })
	set := &pinSet{stored: stored, all: all, withSites: slices.Clone(all), followed: map[followRule]pin{}, outcomes: map[string]followOutcome{}}
	for _, p := range all {
		if p.Zone == s.cfg.Zone {
			set.own = append(set.own, p)
		}
		if p.namesUpstream {
			set.followed[p.followRule()] = p
		}
	}
	if err := s.addSitePins(set, from, resolve); err != nil {
		return nil, err
	}
	if err := s.addRunningPins(set, from); err != nil {
		return nil, err
	}
	rows, err := outcomeTable().Rows(from)
	for _, row := range rows {
		set.outcomes[row.ID] = row.Value
	}
	return set, err
}

// addRunningPins adds the pins of running images to set. They hold the manifests that the mesh has.
func (s *Service) addRunningPins(set *pinSet, from settings.Reader) error {
	if s.cfg.RunningPins == nil {
		return nil
	}
	running, err := s.cfg.RunningPins(from)
	for _, one := range running {
		p, err := compilePin(one, one.Repo)
		if err != nil {
			continue // a later version has stored it
		}
		set.withSites = append(set.withSites, p)
		if p.Zone == s.cfg.Zone {
			set.own = append(set.own, p)
		}
	}
	return err
}

// Pins implements api.Pinner.
func (s *Service) Pins(ctx context.Context) ([]admin.Pin, error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return nil, err
	}
	return pinKind{s}.List(settings.NewPlan(s.cfg.Settings))
}

// AddPin implements api.Pinner.
func (s *Service) AddPin(ctx context.Context, actor string, p admin.Pin, edit admin.PinEdit) (admin.PinChange, error) {
	kind := pinKind{s}
	result, err := settings.Add(ctx, s.cfg.Settings, actor, kind, func(plan *settings.Plan) (admin.Pin, error) {
		resolve, err := s.cfg.Mirror.PatternResolver(plan)
		if err != nil {
			return p, err
		}

		resolved := p
		resolved.Repo, _ = resolve(p.Repo)
		old, err := settings.StoredOr(plan, kind, resolved)
		return edit.Apply(old), err
	})
	return admin.PinChange(result), err
}

// RemovePin implements api.Pinner. The worker releases the pin's images when it sees the change.
func (s *Service) RemovePin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error) {
	result, err := settings.Delete(ctx, s.cfg.Settings, actor, pinKind{s}, p)
	return admin.PinChange(result), err
}

// Section returns the pins as a section of the configuration document. It must follow the upstreams.
func (s *Service) Section() settings.Section { return settings.ListSection("pins", pinKind{s}) }

// CheckPin returns the mistakes in a pin that show without the mesh's upstreams.
func CheckPin(p admin.Pin, isValidZone func(string) bool) error {
	p.Repo = oci.EscapeHostIn(p.Repo) // an upstream's host may have a port
	return cmp.Or(checkPinZone(p, isValidZone), p.Check())
}

func checkPinZone(p admin.Pin, isValidZone func(string) bool) error {
	if isValidZone(p.Zone) {
		return nil
	}
	return oci.ErrUnsupported.Because("%.80q is not a valid zone: use letters, digits, dots, dashes and underscores, at most 63", p.Zone)
}

// pinKind validates and stages pins. It implements settings.Kind.
type pinKind struct{ s *Service }

// List implements settings.Kind.
func (k pinKind) List(plan *settings.Plan) (pins []admin.Pin, err error) {
	set, err := k.s.loadPins(plan)
	if err != nil {
		return nil, err
	}
	return set.stored, nil
}

// Normalize implements settings.Kind. It gives mirrored repositories their names in the mesh, as
// for a sync: docker.io/alpine becomes docker.io/library/alpine.
func (k pinKind) Normalize(plan *settings.Plan, p admin.Pin) (admin.Pin, error) {
	if err := checkPinZone(p, k.s.cfg.IsValidZone); err != nil {
		return p, err
	}
	resolve, err := k.s.cfg.Mirror.PatternResolver(plan)
	if err != nil {
		return p, err
	}
	p.Repo, _ = resolve(p.Repo)
	if p.Names, err = p.Names.Resolve(resolve); err != nil {
		return p, err
	}
	if p.Copies == 1 {
		p.Copies = 0
	}
	p.Platform = strings.Join(slices.Compact(slices.Sorted(strings.SplitSeq(p.Platform, ","))), ",")
	return p, p.Check()
}

// Describe implements settings.Kind.
func (pinKind) Describe(p admin.Pin) (id, line string) {
	line = "pin: " + p.String()
	if p.List != "" {
		line += ", " + p.Names.Summarize()
	}
	if p.Platform != "" {
		line += ", platform " + p.Platform
	}
	if p.Copies > 1 {
		line += fmt.Sprintf(", %d copies", p.Copies)
	}
	return p.String(), line
}

// Put implements settings.Kind. A zone with too few members only causes a warning, because its nodes
// may join later.
func (k pinKind) Put(ctx context.Context, plan *settings.Plan, p admin.Pin) error {
	members := slices.DeleteFunc(slices.Clone(k.s.cfg.Catalog.Members()), func(m metadata.Member) bool { return m.Zone != p.Zone })
	if len(members) == 0 {
		plan.Warnf("no member is in zone %s: the pin has no effect until one joins", p.Zone)
	} else if len(members) < p.Copies {
		plan.Warnf("zone %s has too few members for %d copies: the pin is incomplete until more join", p.Zone, p.Copies)
	}
	resolve, err := k.s.cfg.Mirror.PatternResolver(plan)
	if err != nil {
		return err
	}
	if err := k.warnIfLocalPinIsIneffective(ctx, plan, p, resolve); err != nil {
		return err
	}
	stored, err := k.List(plan)
	if err != nil || slices.Contains(stored, p) {
		return err
	}
	all := p.Names
	for _, other := range stored {
		if other.String() != p.String() {
			all += other.Names
		}
	}
	if err := all.CheckTotal(); err != nil {
		return err
	}
	return k.s.pinTable().Put(plan, pinRowID(p), p)
}

// warnIfLocalPinIsIneffective warns if a pin, or an image of its list, names no upstream and selects a platform,
// which has no effect, or matches no image.
func (k pinKind) warnIfLocalPinIsIneffective(ctx context.Context, plan *settings.Plan, p admin.Pin, resolve settings.PatternResolver) error {
	unmatched, err := expandPin(p, resolve)
	unmatched = slices.DeleteFunc(unmatched, func(p pin) bool { return p.namesUpstream })
	if len(unmatched) == 0 {
		return err
	}
	if p.Platform != "" {
		plan.Warnf("platforms select only what is fetched from an upstream, and %s names none: the zone stores all platforms", unmatched[0].Repo)
	}
	err = k.s.cfg.Catalog.ImagesIn(ctx, newScope(unmatched), func(repo string) bool {
		return len(pinsOfRepo(unmatched, repo)) > 0
	}, func(repo string, d digest.Digest, tags []string) bool {
		name := oci.Components(repo)
		references := withDigest(tags, d)
		unmatched = slices.DeleteFunc(unmatched, func(p pin) bool { return p.repos.Match(name) && p.coversTags(references) })
		return len(unmatched) > 0
	})
	if len(unmatched) > 0 && p.List != "" {
		plan.Warnf("the mesh is missing %d of the listed images, and has no upstream for them; flotilla pin status names them", len(unmatched))
	} else if len(unmatched) > 0 && !resolve.WarnIfUnmatched(plan, p.Repo) {
		plan.Warnf("no image matches the pin now; check its tag or digest, unless the images are pushed later")
	}
	return err
}

// Delete implements settings.Kind. It accepts the pin as it is stored, or as it was typed, whatever
// its copies and platforms.
func (k pinKind) Delete(_ context.Context, plan *settings.Plan, p admin.Pin) error {
	stored, err := k.List(plan)
	if err != nil {
		return err
	}
	normalized, _ := k.Normalize(plan, p) // an invalid pin is not found
	for _, spelling := range []admin.Pin{p, normalized} {
		if slices.ContainsFunc(stored, func(other admin.Pin) bool { return pinRowID(other) == pinRowID(spelling) }) {
			k.releaseLegacyLinksAfterCommit(plan, spelling)
			return k.s.pinTable().Delete(plan, pinRowID(spelling))
		}
	}
	return oci.ErrNotFound.Because("there is no pin %.400s", p)
}

// releaseLegacyLinksAfterCommit arranges that, once plan commits, the blob links that the removed pin p
// created below feature level 7 are released. The worker cannot tell later that those links belonged to a
// pin.
func (k pinKind) releaseLegacyLinksAfterCommit(plan *settings.Plan, p admin.Pin) {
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
