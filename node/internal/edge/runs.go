package edge

import (
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

// servedTag is a listed tag as the site serves it.
type servedTag struct {
	sitelist.Name
	digest, previous digest.Digest
	// platforms has the manifests of an index. Some runtimes report one of these in place of the index.
	platforms, previousPlatforms []digest.Digest
	// switched is when the tag was first seen with this image after another. It is zero if that was before the start.
	switched time.Time
}

// isRunBy reports whether container c is known to have the tag's image.
func (t servedTag) isRunBy(c running.Container) bool { return runsImage(c, t.digest, t.platforms) }

func runsImage(c running.Container, d digest.Digest, platforms []digest.Digest) bool {
	return len(c.Manifests) > 0 && (slices.Contains(c.Manifests, d) || slices.Contains(platforms, c.Manifests[0]))
}

// readServedTags returns the listed tags of some repositories that name an image here, by repository.
func (s *Site) readServedTags(hasPods func(repo string) bool) (map[string][]servedTag, error) {
	byRepo := map[string][]servedTag{}
	ledger, err := s.cfg.Applier.cfg.Ledger.load()
	if err != nil || ledger.Scopes[""] == nil {
		return byRepo, err
	}

	for _, entry := range ledger.Scopes[""].List.Images {
		if !hasPods(entry.Repo) || isAttachment(entry.Name(), entry.Digest) {
			continue
		}
		tag := servedTag{Name: entry.Name()}
		tag.digest, err = s.cfg.Applier.readTag(tag.Name)
		if err != nil && !oci.IsManifestUnknown(err) {
			return nil, err
		}
		if tag.digest == "" {
			continue
		}

		// The ledger records a switch a moment after the tag has moved.
		if owned := ledger.Tags[tag.String()]; owned != nil && owned.Current.Digest != tag.digest {
			tag.previous = owned.Current.Digest
		} else if owned != nil {
			tag.previous = owned.Previous.Digest
		}
		byRepo[tag.Repo] = append(byRepo[tag.Repo], tag)
	}
	return byRepo, s.cfg.Applier.cfg.Catalog.ViewTags(func(view *metadata.TagView) error { return addPlatforms(view, byRepo) })
}

func addPlatforms(view *metadata.TagView, byRepo map[string][]servedTag) error {
	for repo, tags := range byRepo {
		for i := range tags {
			current, err := view.Relations(repo, tags[i].digest)
			if err != nil && !oci.IsManifestUnknown(err) {
				return err
			}
			tags[i].platforms = current.Children
			if tags[i].previous == "" {
				continue
			}

			previous, err := view.Relations(repo, tags[i].previous)
			if err != nil && !oci.IsManifestUnknown(err) {
				return err
			}
			tags[i].previousPlatforms = previous.Children
		}
	}
	return nil
}

// judgeRuns compares the containers with the served tags of each repository.
func judgeRuns(containers running.Containers, served map[string][]servedTag) sitelist.Runs {
	byRepo := map[string][]running.Container{}
	for _, c := range containers.All {
		byRepo[c.Repo] = append(byRepo[c.Repo], c)
	}

	// An image may have several tags, and the worst of their states counts.
	states := map[string]admin.RunState{}
	for repo, tags := range served {
		pods := repositoryPods{tags: tags, containers: byRepo[repo], blocked: containers.Blocked}
		pods.hasUnlisted = slices.ContainsFunc(pods.containers, pods.isUnlisted)
		for _, tag := range tags {
			id := sitelist.RunID(tag.digest)
			states[id] = chooseWorse(states[id], pods.judgeTag(tag))
		}
	}

	runs := sitelist.Runs{IsPartial: containers.IsPartial}
	for id, state := range states {
		switch {
		case state == admin.RunUnready:
			runs.Unready = append(runs.Unready, id)
		case containers.IsPartial:
		case state == admin.RunReady:
			runs.Ready = append(runs.Ready, id)
		case state == admin.RunUnknown:
			runs.Unknown = append(runs.Unknown, id)
		}
	}
	for _, d := range containers.Blocked {
		runs.Blocked = append(runs.Blocked, sitelist.RunID(d))
	}
	return runs.Limit()
}

func chooseWorse(a, b admin.RunState) admin.RunState {
	order := []admin.RunState{admin.RunAbsent, admin.RunReady, admin.RunUnknown, admin.RunUnready}
	if slices.Index(order, a) > slices.Index(order, b) {
		return a
	}
	return b
}

// repositoryPods has the served tags and the containers of one repository.
type repositoryPods struct {
	tags        []servedTag
	containers  []running.Container
	blocked     []digest.Digest
	hasUnlisted bool // a container has an image that none of the tags names
}

func (p repositoryPods) isUnlisted(c running.Container) bool {
	return len(c.Manifests) > 0 && !slices.ContainsFunc(p.tags, func(t servedTag) bool { return t.isRunBy(c) })
}

func (p repositoryPods) judgeTag(tag servedTag) admin.RunState {
	state := admin.RunAbsent
	for _, c := range p.containers {
		state = chooseWorse(state, p.judgeContainer(tag, c))
	}

	// A version tag has no previous image. Its predecessor leaves the list, and may be all that runs.
	if state == admin.RunAbsent && p.hasUnlisted {
		return admin.RunUnready
	}
	return state
}

// judgeContainer returns what one container says about a tag's image. RunAbsent means nothing.
func (p repositoryPods) judgeContainer(tag servedTag, c running.Container) admin.RunState {
	hasNoDigest := len(c.Manifests) == 0
	switch {
	case hasNoDigest && c.Tag != tag.Tag:
		return admin.RunAbsent
	case !hasNoDigest && !tag.isRunBy(c):
		if p.isReplacedBy(tag, c) {
			return admin.RunUnready
		}
		return admin.RunAbsent
	case c.State == admin.ContainerUnready:
		return admin.RunUnready
	case hasNoDigest, c.State == "":
		return admin.RunUnknown
	case c.Reported.Before(tag.switched):
		// After a rollback, the image may have been ready before the release that was rolled back.
		return admin.RunUnknown
	}
	return admin.RunReady
}

// isReplacedBy reports whether the tag's image should take the place of the other image that container c has.
func (p repositoryPods) isReplacedBy(tag servedTag, c running.Container) bool {
	// After a recall, the ledger has no previous image.
	isBlocked := slices.ContainsFunc(c.Manifests, func(d digest.Digest) bool { return slices.Contains(p.blocked, d) })
	if isBlocked || c.Tag == tag.Tag {
		return true
	}

	// The ledger knows only one previous image, but a rolling update may have left a pod of any earlier release.
	if c.Tag == "" && p.isUnlisted(c) {
		return true
	}

	followsOtherTag := slices.ContainsFunc(p.tags, func(other servedTag) bool { return other.Tag == c.Tag && other.isRunBy(c) })
	return !followsOtherTag && runsImage(c, tag.previous, tag.previousPlatforms)
}
