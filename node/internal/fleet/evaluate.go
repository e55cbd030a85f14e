package fleet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/backoff"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// pinResult is a pin with the tags that it selects.
type pinResult struct {
	admin.SitePin
	id       string
	selector oci.Selector
	named    map[string][]admin.ImageName // by repository; it replaces selector in a pin by digest or with a list
	absent   []string                     // see listAbsentImages
	withheld []string                     // the components of a repository that the pin never selects; see Config.ReadWithheld

	isAdHoc      bool                      // it is for one bundle, and unrelated to a stored pin with its ID
	lines        map[string][]listLine     // of all versions, by repository; an evaluation loads them only while there are blocks
	earlierCount int                       // versions in lines, beside the current one
	applied      recall.ListTimes          // of the versions in lines
	fallback     listVersion               // what the pin also selects, because an image of named is blocked
	lastTimeline *atomic.Pointer[timeline] // caches loadTimeline for a pin with patterns

	repos  []repoImages    // sorted by name, and none empty
	tags   int             // in repos, not counting the tags of attachments
	sparse []sitelist.Name // tags whose index lists images that the centre lacks, unless the pin names platforms
	err    error           // why the pin's sites get no list; repos is nil then

	waiting []sitelist.Name // tags of which the centre lacks a platform that the pin names
}

// repoImages are the entries for one repository, without platforms and groups.
type repoImages struct {
	name   string
	images []sitelist.Image
	// fallback has the entries that only a block adds. They count against no limit of the pin; see mergePins.
	fallback []sitelist.Image
}

func compilePins(table settings.Table[admin.SitePin], from settings.Reader) ([]*pinResult, error) {
	return settings.Compile(table, from, func(row settings.Row[admin.SitePin]) (*pinResult, error) { return compilePin(row.Value) })
}

func compilePin(p admin.SitePin) (*pinResult, error) {
	if err := p.Check(); err != nil {
		return nil, err
	}
	if names := p.ListImages(); names != nil {
		named := map[string][]admin.ImageName{}
		for _, name := range names {
			named[name.Repo] = append(named[name.Repo], name)
		}
		return &pinResult{SitePin: p, id: pinRowID(p), named: named}, nil
	}
	selector, err := oci.NewSelector([]string{p.Repo}, []string{cmp.Or(p.Tag, "*")})
	return &pinResult{SitePin: p, id: pinRowID(p), selector: selector, lastTimeline: new(atomic.Pointer[timeline])}, err
}

// evaluation holds the results of all pins as of one log entry.
type evaluation struct {
	// index is that of the latest entry known to give this result. It must keep up, because another node
	// may have sent a different list in between.
	index      atomic.Uint64
	pins       []*pinResult
	directives sitelist.Directives
	superseded chan struct{} // closed when a later evaluation has another result
	// lastDeletion is the history's number for the last image that a person has deleted from a pinned repository. It is
	// part of the result, so that the waiting polls tell their sites.
	lastDeletion uint64

	mu       sync.Mutex
	contents map[string]*content // by pins and rights; see contentFor
	byHash   map[string]*content
}

func newEvaluation() *evaluation {
	return &evaluation{directives: sitelist.Directives{Hash: sitelist.NoDirectives}, superseded: make(chan struct{}), contents: map[string]*content{}, byHash: map[string]*content{}}
}

func (e *evaluation) hasSameResult(other *evaluation) bool {
	return reflect.DeepEqual(e.pins, other.pins) && e.directives.Hash == other.directives.Hash && e.lastDeletion == other.lastDeletion
}

func (e *evaluation) coversRepository(repo string) bool {
	if len(e.pins) == 0 {
		return false
	}
	name := oci.Components(repo)
	return slices.ContainsFunc(e.pins, func(p *pinResult) bool { return p.selectsRepository(name) })
}

// publication is the outcome of the latest attempt to evaluate the pins.
type publication struct {
	evaluation                  *evaluation // from an earlier attempt if err is set
	err                         error
	tagChanges, settingsChanges uint64        // the Centre's counters before the attempt
	replaced                    chan struct{} // closed when the next is published
}

// maxEvaluationDelay limits the pause after an evaluation, which seems to have taken hours if the process was suspended.
const maxEvaluationDelay = 15 * time.Second

// runEvaluations evaluates the pins after changes. It pauses between evaluations for three times as long as the
// last one took, so that pins on large, busy repositories cannot occupy a core.
func (c *Centre) runEvaluations(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.evaluationDue:
		}
		start := time.Now()
		if last := c.published.Load(); last.err != nil || last.tagChanges != c.tagChanges.Load() {
			c.publishEvaluation(ctx, last)
		}
		c.recordLists(c.published.Load().evaluation)
		if !backoff.Sleep(ctx, max(c.cfg.EvaluationInterval, min(3*time.Since(start), maxEvaluationDelay))) {
			return
		}
	}
}

func (c *Centre) publishEvaluation(ctx context.Context, last *publication) {
	next := &publication{evaluation: last.evaluation, replaced: make(chan struct{})}
	next.settingsChanges = c.settingsChanges.Load()
	next.tagChanges = c.tagChanges.Load()
	e, err := c.evaluatePins(ctx)
	if err == nil {
		e.lastDeletion, err = c.withdrawals.findLastDeletion(c.cfg.Catalog, e)
	}
	next.err = err
	if err != nil {
		if last.err == nil && ctx.Err() == nil {
			c.cfg.Log.Warn("could not evaluate the pins for sites; retrying", "error", err)
		}
		signal(c.evaluationDue)
	} else if e.hasSameResult(last.evaluation) {
		last.evaluation.index.Store(e.index.Load())
	} else {
		next.evaluation = e
	}
	c.published.Store(next)
	close(last.replaced)
	if next.evaluation != last.evaluation {
		close(last.evaluation.superseded)
	}
}

// awaitEvaluation returns an evaluation that covers all changes that this node had applied at the call.
func (c *Centre) awaitEvaluation(ctx context.Context) (*evaluation, error) {
	wanted := c.tagChanges.Load()
	for {
		p := c.published.Load()
		if p.tagChanges >= wanted {
			return p.evaluation, p.err
		}
		select {
		case <-p.replaced:
		case <-c.stopping:
			return nil, errStopping
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// syncEvaluation returns an evaluation that covers all changes that were committed before the call.
func (c *Centre) syncEvaluation(ctx context.Context) (*evaluation, error) {
	if err := c.cfg.Catalog.Sync(ctx); err != nil {
		return nil, err
	}
	return c.awaitEvaluation(ctx)
}

// viewSettings adapts a view to settings.Reader.
type viewSettings struct{ view *metadata.TagView }

// List implements settings.Reader.
func (v viewSettings) List(prefix string) (all []settings.Record, err error) {
	stored, err := v.view.Settings(prefix)
	for _, setting := range stored {
		all = append(all, settings.Record(setting))
	}
	return all, err
}

func (c *Centre) evaluatePins(ctx context.Context) (*evaluation, error) {
	e := newEvaluation()
	return e, c.cfg.viewWithBlocks(func(view *metadata.TagView, blocked block.Images) (err error) {
		e.index.Store(view.Index)
		if e.directives, err = c.readDirectives(viewSettings{view}); err != nil {
			return err
		}
		e.pins, err = compilePins(c.pinTable(), viewSettings{view})
		if err != nil || len(e.pins) == 0 {
			return err
		}
		err = c.cfg.selectTags(ctx, view, blocked, e.pins)
		for _, p := range e.pins {
			p.lastTimeline = nil // hasSameResult must not compare it
		}
		return err
	})
}

// selectTags fills in the results of pins, in one pass over the repositories.
func (cfg Config) selectTags(ctx context.Context, view *metadata.TagView, blocked block.Images, pins []*pinResult) error {
	withheld, err := cfg.ReadWithheld(viewSettings{view})
	if err != nil {
		return err
	}
	for _, p := range pins {
		p.withheld = oci.Components(withheld)
		if blocked.IsZero() || p.isAdHoc {
			continue
		}
		if err := p.loadVersions(viewSettings{view}); err != nil {
			return err
		}
		if err := p.selectFallbacks(view, blocked); err != nil {
			return err
		}
	}
	err = view.EachRepository(func(repo string) error {
		name := oci.Components(repo)
		reader := repoReader{view: view, repo: repo, blocked: blocked}
		for _, p := range pins {
			if p.err != nil || !p.selectsRepository(name) {
				continue
			}
			if err := cmp.Or(ctx.Err(), reader.addTags(p)); err != nil {
				return err
			}
			if p.err != nil {
				p.repos = nil
			}
		}
		return nil
	})
	for _, p := range pins {
		p.absent = p.listAbsentImages()
		err = cmp.Or(err, p.markRecalls(view))
	}
	return err
}

// repoReader reads one repository for all pins, and looks up the attachments of each image once.
type repoReader struct {
	view        *metadata.TagView
	repo        string
	blocked     block.Images
	attachments map[string]imageAttachments // by digest and kinds
}

type imageAttachments struct {
	hash     string           // of the kinds and their attachments; empty if there are neither
	selected []string         // see sitelist.Image.Selected
	tags     []sitelist.Image // those that are attached by a tag
	// absentChildren and absentLayers are the parts that the centre lacks; see TagView.AbsentParts.
	absentChildren, absentLayers []digest.Digest
	absentPlatforms              []v1.Platform // of absentChildren
}

// lacksPlatformOf reports whether the centre lacks an image that p names by its platform.
func (a imageAttachments) lacksPlatformOf(p *pinResult) bool {
	return slices.ContainsFunc(a.absentPlatforms, func(absent v1.Platform) bool {
		wanted := sitelist.Image{Platforms: p.Platforms}.ParsePlatforms()
		return slices.ContainsFunc(wanted, func(want v1.Platform) bool { return oci.PlatformFits(want, &absent) })
	})
}

// hashFor returns sitelist.Image.Referrers for an entry of p. It changes when the centre gets a part that it
// has lacked, so that sites ask for it again. Sites keep asking by themselves for the platforms that p names.
func (a imageAttachments) hashFor(p *pinResult) string {
	absent := a.absentLayers
	if len(p.Platforms) == 0 {
		absent = slices.Concat(absent, a.absentChildren)
	}
	if len(absent) == 0 {
		return a.hash
	}
	sum := sha256.Sum256(fmt.Append(nil, a.hash, absent))
	return hex.EncodeToString(sum[:8])
}

// listTagsToCopy returns the repository's tags that p selects, without the attachments that follow them.
// Tags that are named after a digest are ranked apart for p.Newest, so that they never displace a release.
// Attachments of images in other repositories are not ranked, because their age says nothing of who needs them.
func (r *repoReader) listTagsToCopy(p *pinResult) ([]metadata.TagDetails, error) {
	if p.named != nil {
		return r.listNamedTags(p.named[r.repo])
	}
	matching, err := r.view.Tags(r.repo, p.selector.TagPrefix(), p.selector.MatchesTag)
	if err != nil {
		return nil, err
	}
	hasManifest := func(d digest.Digest) (bool, error) { return r.view.HasManifest(r.repo, d) }
	var releases, digestNamed, strays []metadata.TagDetails
	for _, tag := range matching {
		switch isCopied, err := p.selector.CopiesTag(tag.Name, tag.Digest, hasManifest); {
		case err != nil:
			return nil, err
		case !isCopied:
		case oci.AttachedTo(tag.Name) == "":
			releases = append(releases, tag)
		case p.selector.SelectsTag(tag.Name, tag.Digest):
			digestNamed = append(digestNamed, tag)
		default:
			strays = append(strays, tag)
		}
	}
	companions, err := r.listCompanions(p, 0)
	return slices.Concat(r.keepNewestUnblocked(p, releases), r.keepNewestUnblocked(p, digestNamed), strays, companions), err
}

// addTags adds the repository's tags that p selects to the result of p. If p exceeds a limit, the error is
// stored in p.err and not returned.
func (r *repoReader) addTags(p *pinResult) error {
	tags, fallback, err := r.listTagsAndFallback(p)
	if err != nil || len(tags)+len(fallback) == 0 {
		return err
	}
	for _, tag := range tags {
		if oci.SubjectOfTag(tag.Name, tag.Digest) == "" {
			p.tags++
		}
	}
	switch {
	case p.tags > sitelist.MaxImages:
		p.err = fmt.Errorf("the pin %s selects more than %d tags; narrow its patterns, or use --newest", p.SitePin, sitelist.MaxImages)
		return nil
	case p.Together && p.tags > sitelist.MaxGroupSize:
		p.err = fmt.Errorf("the pin %s selects more than %d tags, which cannot switch together", p.SitePin, sitelist.MaxGroupSize)
		return nil
	}
	entry := repoImages{name: r.repo}
	for i, tag := range slices.Concat(tags, fallback) {
		isFallback := i >= len(tags)
		images := &entry.images
		var fallbackTime int64
		if isFallback {
			images = &entry.fallback
			fallbackTime = max(1, tag.Set.UnixMilli())
		}
		if r.isBlocked(p, tag) {
			image := sitelist.Image{Repo: r.repo, Tag: tag.Name, Digest: tag.Digest, Attachments: p.Attachments}
			*images = append(*images, image.MarkBlocked())
			continue
		}
		attached, err := r.findAttachments(tag.Digest, p.Attachments)
		if errors.Is(err, oci.ErrDenied) && isFallback {
			continue
		} else if errors.Is(err, oci.ErrDenied) {
			p.err = fmt.Errorf("the pin %s: %v", p.SitePin, err)
			return nil
		} else if err != nil {
			return err
		}
		*images = append(*images, sitelist.Image{
			Repo: r.repo, Tag: tag.Name, Digest: tag.Digest, Referrers: attached.hashFor(p), Attachments: p.Attachments, Selected: attached.selected,
			FallbackTime: fallbackTime,
		})
		if len(p.Platforms) == 0 && len(attached.absentChildren) > 0 && oci.SubjectOfTag(tag.Name, tag.Digest) == "" {
			p.sparse = append(p.sparse, sitelist.Name{Repo: r.repo, Tag: tag.Name})
		}
		if attached.lacksPlatformOf(p) && oci.SubjectOfTag(tag.Name, tag.Digest) == "" {
			p.waiting = append(p.waiting, sitelist.Name{Repo: r.repo, Tag: tag.Name})
		}
		*images = append(*images, attached.tags...)
	}
	p.repos = append(p.repos, entry)
	return nil
}

// findAttachments returns the image's attachments of the given kinds, or all without kinds.
func (r *repoReader) findAttachments(d digest.Digest, kinds []string) (imageAttachments, error) {
	key := d.String() + strings.Join(kinds, ",")
	if found, ok := r.attachments[key]; ok {
		return found, nil
	}
	var found imageAttachments
	var selects func(tag string, body []byte) bool
	if len(kinds) > 0 {
		selects = func(tag string, body []byte) bool { return inspect.HasKind(kinds, tag, body) }
	}
	all, err := r.view.SelectAttachments(r.repo, d, selects)
	if err == nil {
		found.absentChildren, found.absentLayers, found.absentPlatforms, err = r.view.AbsentParts(r.repo, d)
	}
	if err != nil {
		return found, err
	}
	if len(all)+len(kinds) > 0 {
		h := sha256.New()
		fmt.Fprint(h, strings.Join(kinds, ","))
		for _, a := range all {
			if r.blocked.Has(r.repo, a.Digest) {
				continue
			}
			fmt.Fprintln(h, a.Digest, a.Tag)
			if a.Tag != "" {
				found.tags = append(found.tags, sitelist.Image{Repo: r.repo, Tag: a.Tag, Digest: a.Digest})
			} else if len(kinds) > 0 {
				found.selected = append(found.selected, sitelist.ReferrerID(a.Digest))
			}
		}
		found.selected = sortedSet(found.selected)
		found.hash = hex.EncodeToString(h.Sum(nil)[:8])
	}
	if r.attachments == nil {
		r.attachments = map[string]imageAttachments{}
	}
	r.attachments[key] = found
	return found, nil
}
