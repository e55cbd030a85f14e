package edge

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/logbook"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

// servedBasis changes with the site's tags, its ledger and its blocks.
type servedBasis struct{ history, settings uint64 }

// refreshServed reads the served tags again if they may have changed. After a failure they are unknown.
func (r *recording) refreshServed(ctx context.Context) {
	_, newest, err := r.cfg.Logbook.Catalog.HistoryAfter(0, 0)
	basis := servedBasis{newest, r.cfg.Settings.Version()}
	hollow := r.listHollowImages()
	if err == nil && r.served.IsKnown && basis == r.servedBasis && slices.Equal(hollow, r.hollow) {
		return
	}

	r.servedBasis = basis
	r.hollow = hollow
	r.served = logbook.View{}
	if facts, listErr := r.listServedFacts(ctx, hollow); err == nil && listErr == nil {
		r.served = logbook.NewView(facts, false)
	}
}

// listHollowImages returns the images under tags of which the last pass has found a part missing.
func (r *recording) listHollowImages() (hollow []digest.Digest) {
	if r.follower == nil {
		return nil
	}

	r.follower.mu.Lock()
	defer r.follower.mu.Unlock()
	for _, tag := range r.follower.outcome.Incomplete {
		if tag.hollow != "" {
			hollow = append(hollow, tag.hollow)
		}
	}
	return hollow
}

// listServedFacts returns the tags that the site's own lists have brought, also those in their grace period.
func (s *Site) listServedFacts(ctx context.Context, hollow []digest.Digest) (facts []logbook.Fact, err error) {
	view, err := s.cfg.Applier.cfg.Ledger.load()
	if err != nil {
		return nil, err
	}

	list := s.storedScope().List
	for key, owned := range view.Tags {
		if owned.Scope != "" {
			continue
		}
		name := parseName(key)
		d, err := s.cfg.Applier.readTag(name)
		if err != nil && !oci.IsManifestUnknown(err) {
			return nil, err
		}
		if d == "" || isAttachment(name, d) {
			continue
		}

		// A block of a platform that the pin leaves out does not concern the site.
		image := sitelist.Image{Repo: name.Repo, Tag: name.Tag, Digest: d}
		if listed, isListed := list.Find(name); isListed {
			image.Platforms = listed.Platforms
		}

		// The ledger vouches for most images, so that few need a look at their blobs.
		wasComplete := owned.Current.Digest == d && owned.Current.Copied != ""
		if (!wasComplete || slices.Contains(hollow, d)) && !s.cfg.Applier.isStored(ctx, image) {
			continue
		}

		err = s.cfg.Applier.checkBlocks(ctx, image)
		if err == nil {
			facts = append(facts, logbook.Fact{Repo: name.Repo, Tag: name.Tag, Image: sitelist.ReferrerID(d)})
		} else if !oci.IsBlocked(err) {
			return nil, err
		}
	}
	return facts, ctx.Err() // a cancelled check takes every image for missing
}

// viewPods returns the centre's images that have containers at the site. It knows nothing without an agent.
func (s *Site) viewPods(ctx context.Context) logbook.View {
	if s.cfg.ListContainers == nil {
		return logbook.View{}
	}
	containers, hasAgents := s.cfg.ListContainers(ctx)
	if !hasAgents {
		return logbook.View{}
	}

	var ofCentre []running.Container
	hasPods := map[string]bool{}
	for _, c := range containers.All {
		if oci.CheckName(c.Repo) == nil && s.isFromCentre(c.Repo) {
			ofCentre = append(ofCentre, c)
			hasPods[c.Repo] = true
		}
	}
	served, err := s.readServedTags(func(repo string) bool { return hasPods[repo] })
	if err != nil {
		return logbook.View{}
	}

	var facts []logbook.Fact
	err = s.cfg.Applier.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
		facts, err = listPodFacts(view, ofCentre, served)
		return err
	})
	if err != nil {
		return logbook.View{}
	}
	return logbook.NewView(facts, containers.Silence != "")
}

// listPodFacts returns one fact for each image, with the best state among its containers.
func listPodFacts(view *metadata.TagView, containers []running.Container, served map[string][]servedTag) ([]logbook.Fact, error) {
	states := map[logbook.Fact]logbook.State{}
	for _, c := range containers {
		if len(c.Manifests) == 0 || c.Evidence == running.Assumed {
			states[logbook.Fact{Repo: c.Repo}] = logbook.Unknown
			continue
		}

		// Some runtimes report a platform in place of its index.
		relations, err := view.Relations(c.Repo, c.Manifests[0])
		if err != nil && !oci.IsManifestUnknown(err) {
			return nil, err
		}
		for _, d := range slices.Concat(relations.Parents, c.Manifests[:1], listImagesRunBy(c, served[c.Repo])) {
			image := logbook.Fact{Repo: c.Repo, Image: sitelist.ReferrerID(d)}
			switch best, isKnown := states[image]; {
			case c.State == admin.ContainerReady:
				states[image] = logbook.Present
			case c.State == admin.ContainerUnready && !isKnown:
				states[image] = logbook.Unready
			case c.State != admin.ContainerUnready && (!isKnown || best != logbook.Present):
				states[image] = logbook.Unknown
			}
		}
	}

	var facts []logbook.Fact
	for fact, state := range states {
		fact.State = state
		facts = append(facts, fact)
	}
	return facts, nil
}

// listImagesRunBy returns the current and previous images of tags that the gate takes container c to have.
func listImagesRunBy(c running.Container, tags []servedTag) (images []digest.Digest) {
	for _, tag := range tags {
		if tag.isRunBy(c) {
			images = append(images, tag.digest)
		}
		if runsImage(c, tag.previous, tag.previousPlatforms) {
			images = append(images, tag.previous)
		}
	}
	return images
}
