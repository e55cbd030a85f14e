package offer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// Result is a pin with the tags that it selects in one view. It holds no cache, so reflect.DeepEqual can compare two.
type Result struct {
	Pin
	Repos   []Repository    // sorted by name, and none empty
	Absent  []string        // the images that the pin names and the centre lacks, sorted
	TooNew  []string        // the named tags that wait for a minimum age, sorted; only SeparateTooNew sets it
	Sparse  []sitelist.Name // tags whose index lists images that the centre lacks, unless the pin names platforms
	Waiting []sitelist.Name // tags of which the centre lacks a platform that the pin names
	Err     error           // why the pin's sites get no list; Repos is nil then

	fallback listVersion // what the pin also selects, because an image that it names is blocked
	tags     int         // in Repos, not counting the tags of attachments
}

// Repository has the entries for one repository, without platforms and groups.
type Repository struct {
	Name   string
	Images []sitelist.Image
	// Fallback has the entries that only a block adds. They count against no limit of the pin.
	Fallback []sitelist.Image
}

// Evaluate returns a result for each of pins, from one pass over the repositories that they may select. No pin
// selects the repository withheld.
func Evaluate(ctx context.Context, view *metadata.TagView, blocked block.Images, withheld string, pins []Pin) (results []*Result, _ error) {
	var evaluated []*Pin
	for _, pin := range pins {
		p := &Result{Pin: pin}
		evaluated = append(evaluated, &p.Pin)
		p.withheld = oci.Components(withheld)
		results = append(results, p)
		if blocked.IsZero() || p.isAdHoc {
			continue
		}
		if err := p.loadVersions(ViewSettings{view}); err != nil {
			return nil, err
		}
		if err := p.selectFallbacks(view, blocked); err != nil {
			return nil, err
		}
	}
	timelines := &timelineCache{}
	err := view.EachRepositoryIn(newScope(evaluated...), func(repo string) error {
		name := oci.Components(repo)
		reader := repoReader{view: view, repo: repo, blocked: blocked, timelines: timelines}
		for _, p := range results {
			if p.Err != nil || !p.SelectsRepository(name) {
				continue
			}
			if err := cmp.Or(ctx.Err(), reader.addTags(p)); err != nil {
				return err
			}
			if p.Err != nil {
				p.Repos = nil
			}
		}
		return nil
	})
	for _, p := range results {
		p.Absent = p.listAbsentImages()
		err = cmp.Or(err, p.markRecalls(view))
	}
	return results, err
}

// repoReader reads one repository for all pins, and looks up the attachments of each image once.
type repoReader struct {
	view        *metadata.TagView
	repo        string
	blocked     block.Images
	timelines   *timelineCache              // needed only for a pin with --newest and --together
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
func (a imageAttachments) lacksPlatformOf(p *Pin) bool {
	return slices.ContainsFunc(a.absentPlatforms, func(absent v1.Platform) bool {
		wanted := sitelist.Image{Platforms: p.Platforms}.ParsePlatforms()
		return slices.ContainsFunc(wanted, func(want v1.Platform) bool { return oci.PlatformFits(want, &absent) })
	})
}

// hashFor returns sitelist.Image.Referrers for an entry of p. It changes when the centre gets a part that it
// has lacked, so that sites ask for it again. Sites keep asking by themselves for the platforms that p names.
func (a imageAttachments) hashFor(p *Pin) string {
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
func (r *repoReader) listTagsToCopy(p *Pin) ([]metadata.TagDetails, error) {
	if p.named != nil {
		return r.listNamedTags(p.named[r.repo])
	}
	hasManifest := func(d digest.Digest) (bool, error) { return r.view.HasManifest(r.repo, d) }
	releases, digestNamed := r.newRanking(p), r.newRanking(p)
	var strays []metadata.TagDetails
	err := r.view.EachTag(r.repo, p.selector.TagPrefix(), p.selector.MatchesTag, func(tag metadata.TagDetails) error {
		switch isCopied, err := p.selector.CopiesTag(tag.Name, tag.Digest, hasManifest); {
		case err != nil:
			return err
		case !isCopied:
		case oci.AttachedTo(tag.Name) == "":
			releases.add(tag)
		case p.selector.SelectsTag(tag.Name, tag.Digest):
			digestNamed.add(tag)
		default:
			strays = append(strays, tag)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	slices.SortFunc(strays, compareNames)
	companions, err := r.listCompanions(p, 0)
	return slices.Concat(releases.keepNewestUnblocked(), digestNamed.keepNewestUnblocked(), strays, companions), err
}

// addTags adds the repository's tags that p selects to the result of p. If p exceeds a limit, the error is
// stored in p.Err and not returned.
func (r *repoReader) addTags(p *Result) error {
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
		p.Err = fmt.Errorf("the pin %s selects more than %d tags; narrow its patterns, or use --newest", p.SitePin, sitelist.MaxImages)
		return nil
	case p.Together && p.tags > sitelist.MaxGroupSize:
		p.Err = fmt.Errorf("the pin %s selects more than %d tags, which is too many for --together", p.SitePin, sitelist.MaxGroupSize)
		return nil
	}
	entry := Repository{Name: r.repo}
	for i, tag := range slices.Concat(tags, fallback) {
		isFallback := i >= len(tags)
		images := &entry.Images
		var fallbackTime int64
		if isFallback {
			images = &entry.Fallback
			fallbackTime = max(1, tag.Set.UnixMilli())
		}
		if r.isBlocked(&p.Pin, tag) {
			image := sitelist.Image{Repo: r.repo, Tag: tag.Name, Digest: tag.Digest, Attachments: p.Attachments}
			*images = append(*images, image.MarkBlocked())
			continue
		}
		attached, err := r.findAttachments(tag.Digest, p.Attachments)
		if errors.Is(err, oci.ErrDenied) && isFallback {
			continue
		} else if errors.Is(err, oci.ErrDenied) {
			p.Err = fmt.Errorf("the pin %s: %v", p.SitePin, err)
			return nil
		} else if err != nil {
			return err
		}
		*images = append(*images, sitelist.Image{
			Repo: r.repo, Tag: tag.Name, Digest: tag.Digest, Referrers: attached.hashFor(&p.Pin), Attachments: p.Attachments, Selected: attached.selected,
			FallbackTime: fallbackTime,
		})
		if len(p.Platforms) == 0 && len(attached.absentChildren) > 0 && oci.SubjectOfTag(tag.Name, tag.Digest) == "" {
			p.Sparse = append(p.Sparse, sitelist.Name{Repo: r.repo, Tag: tag.Name})
		}
		if attached.lacksPlatformOf(&p.Pin) && oci.SubjectOfTag(tag.Name, tag.Digest) == "" {
			p.Waiting = append(p.Waiting, sitelist.Name{Repo: r.repo, Tag: tag.Name})
		}
		*images = append(*images, attached.tags...)
	}
	p.Repos = append(p.Repos, entry)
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
