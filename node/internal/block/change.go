package block

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const maxBlocks = 1000 // in each table

func (s *Service) ownTable() settings.Table[admin.Block] {
	return settings.Table[admin.Block]{Prefix: "block/", Noun: "blocks", Max: maxBlocks, Log: s.cfg.Log}
}

// clockTable has one row with the time of the last addition. Every addition writes it, so concurrent ones conflict,
// and Block.Added rises in the order of the log whatever the nodes' clocks say.
func clockTable() settings.Table[time.Time] {
	return settings.Table[time.Time]{Prefix: "block-clock/", Noun: "times of blocks", Max: 1}
}

// stageNextTime advances the clock of the blocks. Call it before the plan reads them.
func (s *Service) stageNextTime(p *settings.Plan) (time.Time, error) {
	now := s.cfg.Now().UTC()
	rows, err := clockTable().Rows(p)
	if len(rows) > 0 && !now.After(rows[0].Value) {
		now = rows[0].Value.Add(time.Nanosecond)
	}
	return now, cmp.Or(err, clockTable().Put(p, "last", now))
}

// FillDirectives is a fleet.DirectiveSource.
func (s *Service) FillDirectives(from settings.Reader, into *sitelist.Directives) error {
	own, err := readBlocks(s.ownTable(), from)
	for _, b := range own {
		into.Blocks = append(into.Blocks, b.Block)
	}
	if err == nil {
		into.Lifted, err = readLifted(from)
	}
	return err
}

// AddBlock implements api.Blocks. Repeating it keeps the confirmations of sites, unless it changes the block.
func (s *Service) AddBlock(ctx context.Context, actor string, request admin.NewBlock) (done admin.BlockChange, err error) {
	if err := s.cfg.Catalog.Sync(ctx); err != nil {
		return done, err
	}
	b := admin.Block{Block: sitelist.Block{Digest: request.Digest, Reason: request.Reason}, Repository: request.Repository, By: actor}
	var partsErr error
	if !request.OnlyIndex {
		b.Parts, partsErr = s.listParts(ctx, b.Repository, b.Digest)
	}
	stage := func(p *settings.Plan) (err error) {
		done.Block, err = s.stageBlock(p, b, !request.OnlyIndex)
		return err
	}
	result, err := settings.Update(oci.WithDryRun(ctx, request.DryRun), s.cfg.Settings, actor, stage)
	if err != nil {
		return done, err
	}
	done.Everywhere = result.Everywhere
	done.Warnings = result.Warnings
	if partsErr != nil {
		done.Warnings = append(done.Warnings, fmt.Sprintf("%s@%s cannot be read here: check the name, and if it is an index, block its platforms too", b.Repository, b.Digest))
	}
	if !request.DryRun {
		done.Unconfirmed = s.ListUnconfirmedMembers(ctx)
		done.Warnings = append(done.Warnings, describeUnconfirmedMembers(done.Unconfirmed)...)
	}
	done.Warnings = append(done.Warnings, s.describeEffectOnSites()...)
	if done.Tags, err = s.listAffectedTags(done.Block.Digests()); err == nil {
		err = s.cfg.FindRollbacks(ctx, &done)
	}
	if err != nil && !request.DryRun {
		err = oci.ErrUnavailable.Because("the image is blocked, but its tags could not be listed; try again").Wrap(err)
	}
	return done, err
}

// stageBlock adds or replaces a block. With keepsParts, the platforms that it has covered so far stay blocked.
func (s *Service) stageBlock(p *settings.Plan, b admin.Block, keepsParts bool) (_ admin.Block, err error) {
	if b.Added, err = s.stageNextTime(p); err != nil {
		return b, err
	}
	own, err := readBlocks(s.ownTable(), p)
	if err != nil {
		return b, err
	}
	var others []sitelist.Block
	for _, old := range own {
		if old.Digest != b.Digest || old.From == fromCentre {
			others = append(others, old.Block)
			continue
		}
		if keepsParts {
			b.Parts = slices.Compact(slices.Sorted(slices.Values(slices.Concat(old.Parts, b.Parts))))
		}
		if old.Reason == b.Reason && slices.Equal(old.Parts, b.Parts) {
			return old, nil
		}
		if old.Reason != b.Reason {
			p.Warnf("the image is already blocked; its earlier reason was %q", old.Reason)
		}
		if len(old.Parts) > len(b.Parts) {
			p.Warnf("this lifts the block of the image's platforms; to keep it, omit --only-index")
		}
	}
	if err := sitelist.CheckBlocks(append(others, b.Block)); err != nil {
		return b, oci.ErrUnsupported.Because("%v", err)
	}
	return b, s.ownTable().Put(p, b.Digest.Encoded(), b)
}

// listParts returns the manifests below an index, sorted. It also reads a deleted index, which sites may still have.
func (s *Service) listParts(ctx context.Context, repo string, root digest.Digest) (parts []digest.Digest, err error) {
	loadDeleted := func(_ context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		var stored metadata.Manifest
		if err := s.cfg.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
			stored, err = view.DeletedBody(repo, d)
			return err
		}); err != nil {
			return oci.Manifest{}, nil, err
		}
		m, err := oci.ParseManifest(stored.MediaType, d, stored.Body)
		return m, stored.Body, err
	}
	for v, walkErr := range s.walkImage(ctx, repo, root, loadDeleted) {
		if err = cmp.Or(err, walkErr); v.Digest != root && v.Digest != "" {
			parts = append(parts, v.Digest)
		}
	}
	slices.Sort(parts)
	return parts, err
}

// listAffectedTags returns the tags, in all repositories, that name one of the manifests or an index above it.
func (s *Service) listAffectedTags(manifests []digest.Digest) (affected []admin.BrokenImage, err error) {
	err = s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		blocked, err := NewSet(admin.Block{Block: sitelist.Block{Digest: manifests[0], Parts: manifests[1:]}}).FindImages(view)
		for image, tags := range blocked.tags {
			for _, tag := range tags {
				affected = append(affected, admin.BrokenImage{Repository: image.Repository, Tag: tag.Name, Digest: image.Digest})
			}
		}
		return err
	})
	slices.SortFunc(affected, func(a, b admin.BrokenImage) int {
		return cmp.Or(cmp.Compare(a.Repository, b.Repository), cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.Tag, b.Tag))
	})
	return affected, err
}

// RemoveBlock implements api.Blocks.
func (s *Service) RemoveBlock(ctx context.Context, actor string, d digest.Digest) (done admin.BlockChange, err error) {
	reported, _ := s.cfg.Fleet.SurveyBlocks(ctx, nil) // a site that is missed reports its block again
	result, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		for _, b := range reported.Lost {
			if b.Digest != d {
				continue
			}
			if err := stageLift(p, b); err != nil {
				return err
			}
			done.Block = admin.Block{Block: b.Block}
		}
		for _, table := range []settings.Table[admin.Block]{s.upstreamTable(), s.ownTable()} {
			rows, err := table.Rows(p)
			for _, row := range rows {
				if row.Value.Digest == d && row.Value.From != fromCentre {
					done.Block, err = row.Value, cmp.Or(err, table.Delete(p, row.ID))
				}
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return done, err
	}
	x, err := s.loadIndex()
	for _, other := range x.byDigest[d] {
		if s.isEcho(*other) { // it ends when the removal has gone round
			continue
		}
		if oci.IsDryRun(ctx) && other.Digest == d && other.From != fromCentre { // the real run has removed it
			continue
		}
		text := fmt.Sprintf("%s stays blocked as a part of %s", d, other.Digest)
		if other.Digest == d {
			text = fmt.Sprintf("%s stays blocked by the %s: remove the block where it was added", d, other.From)
		}
		if done.Block.Digest == "" {
			return done, oci.ErrDenied.Because("%s", text)
		}
		done.Warnings = slices.Compact(append(done.Warnings, text))
	}
	done.Everywhere = result.Everywhere
	if done.Block.Digest == "" && err == nil {
		return done, oci.ErrNotFound.Because("%s is not blocked", d)
	}
	if err == nil {
		done.Warnings = append(done.Warnings, s.cfg.DescribeLiftedRecall(done.Block)...)
	}
	return done, err
}
