package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

// Limits of admin.Site.Serves.
const (
	maxNamedRepositories = 3
	maxNamedVersions     = 3 // of one repository
)

// servedVersions is what the sites of one class serve, and what comes next.
type servedVersions struct {
	tags    []servedTag // in the order of the list
	leaving []sitelist.LeavingTag
	summary string
}

type servedTag struct {
	name sitelist.Name
	admin.TagAtSite
	platforms []v1.Platform // those that the sites take; nil for all
	isRefused bool          // the sites have confirmed a block of Served
}

// describePullable is DescribeServed, except that a blocked image does not count.
func (t servedTag) describePullable() string {
	if t.isRefused {
		return "none (" + t.DescribeServed() + " is blocked)"
	}
	return t.DescribeServed()
}

// servedKey identifies the sites that share their servedVersions.
type servedKey struct {
	class           classKey
	confirmedBlocks int
}

// newServedVersions leaves the versions, the refused tags and the summary to the caller.
func (e *evaluation) newServedVersions(v siteView, key servedKey) *servedVersions {
	served := &servedVersions{tags: v.newClass(key.class).listServedTags()}
	for _, tag := range v.known.Report.Leaving {
		if !e.isRefused(tag.Digest, key.confirmedBlocks) {
			served.leaving = append(served.leaving, tag)
		}
	}
	return served
}

// readServedVersions returns an element for each of views. The sites with one servedKey share theirs.
func (c *Centre) readServedVersions(e *evaluation, views []siteView) (all []*servedVersions, _ error) {
	centre, _ := c.centreID() // without one, no report counts
	ranks := e.rankBlocks(centre)
	byClass := map[servedKey]*servedVersions{}
	images := map[oci.ImageID]bool{}
	for _, v := range views {
		if !v.mayHaveImages() {
			all = append(all, &servedVersions{})
			continue
		}
		key := servedKey{class: v.buildClassKey(), confirmedBlocks: ranks.countConfirmed(v)}
		if byClass[key] == nil {
			byClass[key] = e.newServedVersions(v, key)
			for _, tag := range byClass[key].tags {
				images[oci.ImageID{Repository: tag.name.Repo, Digest: tag.Served}] = true
				images[oci.ImageID{Repository: tag.name.Repo, Digest: tag.Listed}] = true
			}
		}
		all = append(all, byClass[key])
	}
	return all, c.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		versions, err := offer.ReadVersionTags(view, slices.Collect(maps.Keys(images)))
		for key, served := range byClass {
			for i := range served.tags {
				tag := &served.tags[i]
				tag.isRefused = e.isRefusedForAllPlatforms(view, *tag, key.confirmedBlocks)
				tag.ServedVersion = findVersion(versions, tag.name, tag.Served)
				tag.ListedVersion = findVersion(versions, tag.name, tag.Listed)
			}
			served.summary = served.summarize()
		}
		return err
	})
}

// isRefusedForAllPlatforms reports whether the sites refuse the served image of a tag, or each platform that they take of it.
func (e *evaluation) isRefusedForAllPlatforms(view *metadata.TagView, tag servedTag, confirmedBlocks int) (isRefused bool) {
	if tag.Served == "" || confirmedBlocks == 0 {
		return false
	}
	if e.isRefused(tag.Served, confirmedBlocks) {
		return true
	}

	for v := range block.WalkInView(view, tag.name.Repo, tag.Served, oci.WalkFilter{Platforms: tag.platforms}) {
		isAttestation := v.Platform != nil && v.Platform.OS == "unknown"
		if v.State == oci.VisitOtherPlatform || isAttestation || len(v.Manifest.Children) > 0 {
			continue
		}
		if !e.isRefused(v.Digest, confirmedBlocks) {
			return false
		}
		isRefused = true
	}
	return isRefused
}

// findVersion returns the version tag of the image d of a listed tag. A tag such as v3 is its own version, but one such as
// stable is not, even before its first move.
func findVersion(versions map[oci.ImageID]string, name sitelist.Name, d digest.Digest) string {
	version := versions[oci.ImageID{Repository: name.Repo, Digest: d}]
	if version == name.Tag && !strings.ContainsAny(version, "0123456789") {
		return ""
	}
	return version
}

// listServedTags returns the listed tags without their versions. It omits attachments, and blocked tags that are not served.
func (c *SiteClass) listServedTags() (tags []servedTag) {
	for _, image := range c.ListImages() {
		tag := servedTag{name: image.Name(), platforms: image.ParsePlatforms()}
		tag.Served = c.FindServed(tag.name)
		tag.Unknown = tag.Served == "" && !c.IsKnownToLack(tag.name)
		if !image.IsBlocked() {
			tag.Listed = image.Digest
		}
		if cmp.Or(tag.Served, tag.Listed) != "" && oci.SubjectOfTag(image.Tag, image.Digest) == "" {
			tags = append(tags, tag)
		}
	}
	return tags
}

// describeAt returns admin.Site.Serves.
func (s *servedVersions) describeAt(v siteView) string {
	isOutdated := v.known.IsItemized && v.sent.outdates(&v.known)
	if s.summary != "" && (isOutdated || v.mayHaveLostReport()) {
		return s.summary + admin.StaleReportNote
	}
	return s.summary
}

// mayHaveLostReport reports whether a silent member may have a report that shows other images. Nodes store a site's
// summary only minutes after its report. A site that has its list, or is paused before it, has nothing to switch to.
func (v siteView) mayHaveLostReport() bool {
	isFromSummary := !v.known.Reported.After(v.known.Stored) && !v.known.isFromInventory()
	return v.hasSilentMember && isFromSummary && !v.isUpToDate() && !v.isStaged()
}

// summarize returns "v1 → v2" if that holds for all repositories. Otherwise it names them, those that will change first.
func (s *servedVersions) summarize() string {
	byRepo := map[string][]servedTag{}
	for _, tag := range s.tags {
		byRepo[tag.name.Repo] = append(byRepo[tag.name.Repo], tag)
	}
	repos := slices.Sorted(maps.Keys(byRepo))
	hasOneFolder := !slices.ContainsFunc(repos, func(repo string) bool { return path.Dir(repo) != path.Dir(repos[0]) })
	var texts, changing, staying []string
	for _, repo := range repos {
		text, willChange := s.summarizeRepository(byRepo[repo])
		texts = append(texts, text)
		if hasOneFolder {
			repo = path.Base(repo)
		}
		if willChange {
			changing = append(changing, repo+" "+text)
		} else {
			staying = append(staying, repo+" "+text)
		}
	}
	if len(slices.Compact(texts)) == 1 {
		return texts[0]
	}
	named := slices.Concat(changing, staying)
	if more := len(named) - maxNamedRepositories; more > 0 {
		named = append(named[:maxNamedRepositories], fmt.Sprint("and ", more, " more"))
	}
	return strings.Join(named, ", ")
}

// summarizeRepository describes the tags of one repository. Tags that move say more than the version tags beside them.
func (s *servedVersions) summarizeRepository(tags []servedTag) (text string, willChange bool) {
	var moving, fixed, replaced, next []string
	for _, tag := range tags {
		switch {
		case tag.Served != tag.Listed:
			next = append(next, tag.DescribeListed())
			if tag.Served != "" || tag.Unknown {
				replaced = append(replaced, tag.describePullable())
			}
		case tag.ServedVersion == tag.name.Tag:
			fixed = append(fixed, tag.describePullable())
		default:
			moving = append(moving, tag.describePullable())
		}
	}
	if len(next) == 0 {
		return cmp.Or(joinVersions(moving), joinVersions(fixed)), false
	}
	for _, tag := range s.leaving {
		if tag.Repo == tags[0].name.Repo && oci.SubjectOfTag(tag.Tag, tag.Digest) == "" {
			fixed = append(fixed, tag.Tag)
		}
	}
	return cmp.Or(joinVersions(replaced), joinVersions(moving), joinVersions(fixed), "none") + " → " + joinVersions(next), true
}

func joinVersions(versions []string) string {
	versions = sortedSet(versions)
	if len(versions) > maxNamedVersions {
		return fmt.Sprint(len(versions), " versions")
	}
	return strings.Join(versions, " + ")
}
