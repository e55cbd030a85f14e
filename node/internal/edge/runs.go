package edge

import (
	"maps"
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

// isRunBy reports whether container c has the tag's image.
func (t servedTag) isRunBy(c running.Container) bool { return runsImage(c, t.digest, t.platforms) }

func runsImage(c running.Container, d digest.Digest, platforms []digest.Digest) bool {
	isPlatform := func(m digest.Digest) bool { return slices.Contains(platforms, m) }
	switch {
	case len(c.Manifests) == 0:
		return false
	case slices.Contains(c.Manifests, d):
		return true
	case c.Evidence == running.ByRuntime:
		return slices.ContainsFunc(c.Manifests, isPlatform)
	}

	// A pod that names another index is of another release, even if that has the same image.
	return isPlatform(c.Manifests[0])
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

// verdict is the state of an image, with the reason unless it is ready or absent.
type verdict struct {
	state      admin.RunState
	cause      string
	isImported bool
}

// judgeRuns compares the containers with the served tags of each repository.
func judgeRuns(containers running.Containers, served map[string][]servedTag) (sitelist.Runs, sitelist.RunDetails) {
	verdicts := judgeImages(containers, served)
	runs := sitelist.Runs{IsPartial: containers.Silence != ""}
	for _, id := range slices.Sorted(maps.Keys(verdicts)) {
		switch state := verdicts[id].state; {
		case state == admin.RunUnready:
			runs.Unready = append(runs.Unready, id)
		case runs.IsPartial:
		case state == admin.RunReady:
			runs.Ready = append(runs.Ready, id)
		case state == admin.RunUnknown:
			runs.Unknown = append(runs.Unknown, id)
		}
	}
	for _, d := range containers.Blocked {
		runs.Blocked = append(runs.Blocked, sitelist.RunID(d))
	}

	details := sitelist.RunDetails{
		Silence: containers.Silence, BlockedPods: containers.BlockedPods, AwaitsAgents: containers.AwaitsAgents,
	}
	for _, id := range slices.Concat(runs.Unready, runs.Unknown) {
		cause := sitelist.RunCause{ID: id, Text: verdicts[id].cause, IsImported: verdicts[id].isImported}
		details.Causes = append(details.Causes, cause)
	}
	for _, c := range containers.Imported {
		for _, tag := range served[c.Repo] {
			id := sitelist.RunID(tag.digest)
			if tag.Tag == c.Tag && !slices.Contains(runs.Unknown, id) {
				details.Causes = markImported(details.Causes, id, c)
			}
		}
	}
	return runs.Limit(), details.Trim()
}

// markImported tells the centre of an import that the image's state does not show, as in a Job or a pod that crashes. After a
// recall, that may still be the blocked image.
func markImported(causes []sitelist.RunCause, id string, c running.Container) []sitelist.RunCause {
	i := slices.IndexFunc(causes, func(cause sitelist.RunCause) bool { return cause.ID == id })
	if i < 0 {
		return append(causes, sitelist.RunCause{ID: id, Text: explainImport(c), IsImported: true})
	}

	causes[i].IsImported = true
	return causes
}

func explainImport(c running.Container) string {
	return "the image was imported, not pulled: " + c.Pod + " has no digest that the site knows"
}

// judgeImages returns the verdicts by sitelist.RunID. An image may have several tags, and the worst of their states counts.
func judgeImages(containers running.Containers, served map[string][]servedTag) map[string]verdict {
	byRepo := map[string][]running.Container{}
	for _, c := range containers.All {
		byRepo[c.Repo] = append(byRepo[c.Repo], c)
	}

	verdicts := map[string]verdict{}
	for _, repo := range slices.Sorted(maps.Keys(served)) {
		pods := repositoryPods{tags: served[repo], containers: byRepo[repo], blocked: containers.Blocked}
		for _, c := range pods.containers {
			if pods.isUnlisted(c) {
				pods.unlisted = append(pods.unlisted, c)
			}
		}
		for _, tag := range pods.tags {
			id := sitelist.RunID(tag.digest)
			verdicts[id] = chooseWorse(verdicts[id], pods.judgeTag(tag))
		}
	}
	return verdicts
}

// chooseWorse returns a if both are equally bad.
func chooseWorse(a, b verdict) verdict {
	order := []admin.RunState{admin.RunAbsent, admin.RunReady, admin.RunUnknown, admin.RunUnready}
	isLessCertain := a.state == b.state && a.isImported && !b.isImported
	if slices.Index(order, b.state) > slices.Index(order, a.state) || isLessCertain {
		return b
	}
	return a
}

// repositoryPods has the served tags and the containers of one repository.
type repositoryPods struct {
	tags       []servedTag
	containers []running.Container
	unlisted   []running.Container // those with an image that none of the tags names
	blocked    []digest.Digest
}

func (p repositoryPods) isUnlisted(c running.Container) bool {
	return len(c.Manifests) > 0 && !slices.ContainsFunc(p.tags, func(t servedTag) bool { return t.isRunBy(c) })
}

func (p repositoryPods) judgeTag(tag servedTag) verdict {
	// The tag's own containers come first, because they are why an earlier pod stays.
	worst := verdict{state: admin.RunAbsent}
	var others []running.Container
	for _, c := range p.containers {
		if tag.isRunBy(c) || (len(c.Manifests) == 0 && c.Tag == tag.Tag) {
			worst = chooseWorse(worst, judgeContainer(tag, c))
		} else if len(c.Manifests) > 0 {
			others = append(others, c)
		}
	}

	hasPods := worst.state != admin.RunAbsent
	for _, c := range others {
		if p.isReplacedBy(tag, c, hasPods) {
			worst = chooseWorse(worst, judgeEarlier(c))
		}
	}

	// A version tag has no previous image. Its predecessor leaves the list, and may be all that runs.
	if worst.state == admin.RunAbsent && len(p.unlisted) > 0 {
		return judgeEarlier(p.unlisted[0])
	}
	return worst
}

func judgeEarlier(c running.Container) verdict {
	return verdict{state: admin.RunUnready, cause: c.Pod + " still has an earlier image"}
}

// judgeContainer returns what a container with the tag's image says about it.
func judgeContainer(tag servedTag, c running.Container) verdict {
	switch {
	case c.State == admin.ContainerUnready:
		return verdict{state: admin.RunUnready, cause: "a container is not ready in " + c.Pod}
	case c.State == "":
		return verdict{state: admin.RunUnknown, cause: "the agent does not say whether " + c.Pod + " is ready; see its log"}
	case c.Evidence == running.Assumed:
		return verdict{state: admin.RunUnknown, cause: explainImport(c), isImported: true}
	case c.Reported.Before(tag.switched):
		// After a rollback, the image may have been ready before the release that was rolled back.
		return verdict{state: admin.RunUnknown, cause: "the last report of " + c.Pod + " is from before the release"}
	}
	return verdict{state: admin.RunReady}
}

// isReplacedBy reports whether the tag's image should take the place of the other image that container c has. hasPods says
// that some containers have the tag's image already.
func (p repositoryPods) isReplacedBy(tag servedTag, c running.Container, hasPods bool) bool {
	// After a recall, the ledger has no previous image.
	isBlocked := slices.ContainsFunc(c.Manifests, func(d digest.Digest) bool { return slices.Contains(p.blocked, d) })
	if isBlocked || c.Tag == tag.Tag {
		return true
	}

	hasPrevious := runsImage(c, tag.previous, tag.previousPlatforms)
	if p.isUnlisted(c) {
		// The ledger knows only one previous image, but a rolling update may have left a pod of any earlier release.
		return c.Tag == "" || hasPrevious
	}

	// Another tag names the image, as stable does during a canary. Only pods of both show that the site is updating to this tag.
	followsOtherTag := slices.ContainsFunc(p.tags, func(other servedTag) bool { return other.Tag == c.Tag && other.isRunBy(c) })
	return hasPrevious && hasPods && !followsOtherTag
}
