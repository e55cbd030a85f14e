package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

func (c *Centre) pinTable() settings.Table[admin.SitePin] { return offer.NewPinTable(c.cfg.Log) }

// ReadPins implements prefetch.SitePins.
func (*Centre) ReadPins(from settings.Reader) (exact, patterns []admin.SitePin, err error) {
	rows, err := offer.NewPinTable(nil).Rows(from)
	for _, row := range rows {
		if isExact(row.Value) || row.Value.List != "" {
			exact = append(exact, row.Value)
		} else {
			patterns = append(patterns, row.Value)
		}
	}
	return exact, patterns, err
}

// SelectPinnedTags implements prefetch.SitePins.
func (c *Centre) SelectPinnedTags(p admin.SitePin, repo string) (isSelected func(tag string) bool, _ error) {
	compiled, err := offer.Compile(p)
	if err != nil {
		return nil, err
	}
	var blocks block.Set
	if c.cfg.LoadBlocks != nil {
		if blocks, err = c.cfg.LoadBlocks(); err != nil {
			return nil, err
		}
	}
	err = c.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		isSelected, err = compiled.SelectTags(view, repo, blocks)
		return err
	})
	return isSelected, err
}

// MayAnySitePull implements prefetch.SitePins.
func (c *Centre) MayAnySitePull(sites admin.SiteSelector, repo string) (mayPull bool, err error) {
	name := oci.Components(repo)
	err = c.directory.read(func(r *records) {
		for _, s := range r.sites {
			if slices.ContainsFunc(s.allow, func(p oci.Pattern) bool { return p.Match(name) }) && s.isSelectedBy(sites) {
				mayPull = true
				return
			}
		}
	})
	return mayPull, err
}

func isExact(p admin.SitePin) bool { return p.Tag != "" && !strings.Contains(p.Repo+p.Tag, "*") }

// ListPins implements api.Fleet.
func (c *Centre) ListPins(ctx context.Context) (admin.SitePinList, error) {
	if err := c.cfg.Settings.Sync(ctx); err != nil {
		return admin.SitePinList{}, err
	}
	pins, err := pinKind{c}.List(settings.NewPlan(c.cfg.Settings))
	return admin.SitePinList{Pins: append([]admin.SitePin{}, pins...)}, err
}

// AddPin implements api.Fleet.
func (c *Centre) AddPin(ctx context.Context, actor string, p admin.SitePin, edit admin.SitePinEdit) (admin.PinChange, error) {
	kind := pinKind{c}
	var checked settings.Kind[admin.SitePin] = strictPinKind{kind}
	if edit.AllowsIncomplete {
		checked = kind
	}

	result, err := settings.Add(ctx, c.cfg.Settings, actor, checked, func(plan *settings.Plan) (admin.SitePin, error) {
		return kind.applyEdit(plan, p, edit)
	})
	return admin.PinChange(result), err
}

// RemovePin implements api.Fleet.
func (c *Centre) RemovePin(ctx context.Context, actor string, p admin.SitePin) (admin.PinChange, error) {
	result, err := settings.Delete(ctx, c.cfg.Settings, actor, pinKind{c}, p)
	return admin.PinChange(result), err
}

// Section returns the pins as a section of the configuration document. It must follow the upstreams. For
// a dry run, Config.Catalog may be nil.
func (c *Centre) Section() settings.Section {
	return settings.ListSection("sitePins", strictPinKind{pinKind{c}})
}

// CheckPin returns the mistakes in a pin that show without the mesh's upstreams.
func CheckPin(p admin.SitePin) error {
	p.Repo = oci.EscapeHostIn(p.Repo) // an upstream's host may have a port
	return p.Check()
}

// pinKind validates and stages pins. It implements settings.Kind.
type pinKind struct{ c *Centre }

// List implements settings.Kind.
func (k pinKind) List(plan *settings.Plan) ([]admin.SitePin, error) {
	pins, err := settings.Compile(k.c.pinTable(), plan, func(row settings.Row[admin.SitePin]) (admin.SitePin, error) { return row.Value, nil })
	slices.SortFunc(pins, func(a, b admin.SitePin) int { return strings.Compare(a.String(), b.String()) })
	return pins, err
}

// Normalize implements settings.Kind. It gives mirrored repositories their names in the mesh.
func (k pinKind) Normalize(plan *settings.Plan, p admin.SitePin) (admin.SitePin, error) {
	resolve, err := k.c.cfg.PatternResolver(plan)
	if err != nil {
		return p, err
	}
	p = normalizeIdentity(p, resolve)
	if p.Names, err = p.Names.Resolve(resolve); err != nil {
		return p, err
	}
	p.Attachments = sortedSet(p.Attachments)
	p.Platforms = sortedSet(p.Platforms)
	if slices.ContainsFunc(p.Platforms, func(platform string) bool { return platform == "" || strings.Contains(platform, ",") }) {
		return p, oci.ErrUnsupported.Because("each platform is an entry of its own, such as linux/arm64")
	}
	return p, p.Check()
}

// normalizeIdentity normalizes the fields that identify a pin.
func normalizeIdentity(p admin.SitePin, resolve settings.PatternResolver) admin.SitePin {
	p.Labels = sortedSet(p.Labels)
	p.Repo, _ = resolve(p.Repo)
	if p.Tag == "*" {
		p.Tag = ""
	}
	return p
}

// applyEdit returns the stored form of p, or else p, with the fields that edit names.
func (k pinKind) applyEdit(plan *settings.Plan, p admin.SitePin, edit admin.SitePinEdit) (admin.SitePin, error) {
	resolve, err := k.c.cfg.PatternResolver(plan)
	if err != nil {
		return p, err
	}

	old, err := settings.StoredOr(plan, k, normalizeIdentity(p, resolve))
	return edit.Apply(old), err
}

func sortedSet(texts []string) []string { return slices.Compact(slices.Sorted(slices.Values(texts))) }

// Describe implements settings.Kind.
func (pinKind) Describe(p admin.SitePin) (id, line string) {
	line = "site pin: " + p.String()
	if len(p.Platforms) > 0 {
		line += ", platforms " + strings.Join(p.Platforms, ",")
	}
	if p.List != "" {
		line += ", " + p.Names.Summarize()
	}
	if len(p.Attachments) > 0 {
		line += ", attachments " + strings.Join(p.Attachments, ",")
	}
	if p.Newest > 0 {
		line += fmt.Sprintf(", newest %d", p.Newest)
	}
	if p.Together {
		line += ", together"
	}
	if p.WaitForUnmetered > 0 {
		line += ", waits " + settings.FormatDuration(p.WaitForUnmetered) + " for an unmetered link"
	}
	return p.String(), line
}

// Put implements settings.Kind.
func (k pinKind) Put(ctx context.Context, plan *settings.Plan, p admin.SitePin) error {
	if err := k.checkSelection(plan, p); err != nil {
		return err
	}
	resolve, err := k.c.cfg.PatternResolver(plan)
	if err != nil {
		return err
	}
	if _, isMirrored := resolve(p.Repo); isMirrored && isExact(p) {
		plan.Warnf("%s is mirrored: while its upstream is online, this mesh fetches the tag from there and follows it", p.Repo)
	} else if isMirrored && p.List == "" {
		plan.Warnf("%s is mirrored: sites get only the tags that this mesh already stores, so keep them current with flotilla sync add", p.Repo)
	}
	if k.c.cfg.Catalog != nil {
		if err := k.checkEffect(ctx, plan, p, resolve); err != nil {
			return err
		}
	}
	if k.c.cfg.Catalog != nil && p.WaitForUnmetered > 0 {
		if err := k.c.cfg.Catalog.CheckLevel(metadata.LevelWaiting, "a wait for an unmetered link"); err != nil {
			return err
		}
		for _, line := range k.c.warnOfIgnoredLinkRules(p.Selector()) {
			plan.Warnf("%s", line)
		}
	}
	if err := offer.StageVersions(plan, p, k.c.cfg.Now()); err != nil {
		return err
	}
	return k.c.pinTable().Put(plan, offer.RowID(p), p)
}

// checkEffect refuses a pin that would leave its sites without a list. It warns if the pin matches no tag or
// no site, or selects images that lack its platforms, or repositories that its sites may not pull.
func (k pinKind) checkEffect(ctx context.Context, plan *settings.Plan, p admin.SitePin, resolve settings.PatternResolver) error {
	compiled, err := offer.Compile(p)
	if err != nil {
		return err
	}
	results, err := k.c.cfg.evaluateNow(ctx, compiled)
	if err != nil {
		return err
	}
	result := k.c.separateTooNew(results[0])
	if result.Err != nil {
		return oci.ErrDenied.Because("%v", result.Err)
	}
	if len(result.Absent) > 0 {
		const remedy = "the centre fetches those of online upstreams, after any minimum age, and the others must be pushed"
		plan.Warnf("%s; %s", result.DescribeAbsentImages(), remedy)
	} else if len(result.TooNew) > 0 {
		plan.Warnf("%s; see flotilla upstream list", result.DescribeAbsentImages())
	} else if len(result.Repos) == 0 && (p.List != "" || !resolve.WarnIfUnmatched(plan, p.Repo)) {
		plan.Warnf("no tag matches the pin %s now; check the patterns, unless the images are pushed later; pin an image without a tag by its digest", p)
	}
	if name, ok := k.c.findImageWithoutPlatforms(ctx, result); ok {
		plan.Warnf("%s has no image for %s, so sites with this pin cannot become complete; check the platforms", name, strings.Join(p.Platforms, " or "))
	}
	var sites []*site
	if err := k.c.directory.read(func(r *records) { sites = r.selectSites(p.Selector()) }); err != nil {
		return err
	}
	if len(sites) == 0 {
		plan.Warnf("no site matches %s now: the pin has no effect until one is added", p.Selector())
	}
	excluded, example := 0, ""
	deniedByRights := map[string]int{} // index in result.Repos, or -1
	for _, s := range sites {
		rights := strings.Join(s.Allow, " ")
		denied, ok := deniedByRights[rights]
		if !ok {
			denied = slices.IndexFunc(result.Repos, func(r offer.Repository) bool { return !s.mayPull(r.Name) })
			deniedByRights[rights] = denied
		}
		if denied >= 0 {
			excluded++
			example = fmt.Sprintf("%s may not pull %s", s.name, result.Repos[denied].Name)
		}
	}
	if excluded > 0 {
		plan.Warnf("a pin grants no access, so %d of its %d sites get only a part of it or nothing: %s; change that with flotilla edge set SITE --allow PATTERN", excluded, len(sites), example)
	}
	return nil
}

// Delete implements settings.Kind. It accepts the pin as it is stored, or as it was typed.
func (k pinKind) Delete(_ context.Context, plan *settings.Plan, p admin.SitePin) error {
	stored, err := k.List(plan)
	if err != nil {
		return err
	}
	normalized, _ := k.Normalize(plan, p) // an invalid pin is not found
	for _, spelling := range []admin.SitePin{p, normalized} {
		if slices.ContainsFunc(stored, func(other admin.SitePin) bool { return other.String() == spelling.String() }) {
			return offer.Delete(plan, spelling)
		}
	}
	return oci.ErrNotFound.Because("there is no pin %.400s", p)
}

// checkSelection refuses a pin whose list exceeds the limits for all pins.
func (k pinKind) checkSelection(plan *settings.Plan, p admin.SitePin) error {
	stored, err := k.List(plan)
	all := p.Names
	for _, other := range stored {
		if other.String() != p.String() {
			all += other.Names
		}
	}
	return cmp.Or(err, all.CheckTotal())
}
