package block

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

const fromCentre = "centre"

// RelayBlocks makes the mesh's own table hold a copy of each block of its centre, while the mesh has sites. A copy gets its time
// from this mesh's clock of blocks, because a site that confirms one block confirms all earlier ones.
// Blocks of upstreams and of bundles for patterns stay here: they hold only in some repositories, and directives hold in all.
func (s *Service) RelayBlocks(ctx context.Context) {
	if s.CountBlocks() == 0 {
		return
	}
	missing, stale, err := s.diffRelayed(s.cfg.Settings)
	if err == nil && len(missing)+len(stale) > 0 {
		_, err = settings.Update(ctx, s.cfg.Settings, fromCentre, s.stageRelayed)
	}
	if err != nil { // Warnings counts the blocks
		s.cfg.Log.Debug("could not pass the centre's blocks on to this mesh's sites", "error", err)
	}
}

// diffRelayed returns the copies that the own table lacks, by row ID, and the IDs of those that it must drop.
func (s *Service) diffRelayed(from settings.Reader) (missing map[string]admin.Block, stale []string, _ error) {
	rows, rowsErr := s.ownTable().Rows(from)
	received, err := s.cfg.ListReceived()
	missing = map[string]admin.Block{}
	for _, b := range received {
		if b.From == fromCentre && s.cfg.Fleet.CountSites() > 0 && !s.isEcho(b) {
			missing[b.ID()] = b
		}
	}
	for _, row := range rows {
		if _, isWanted := missing[row.ID]; row.Value.From == fromCentre && !isWanted {
			stale = append(stale, row.ID)
		}
		delete(missing, row.ID)
	}
	return missing, stale, cmp.Or(rowsErr, err)
}

// stageRelayed omits the copies that would exceed the limits of a list.
func (s *Service) stageRelayed(p *settings.Plan) error {
	missing, stale, err := s.diffRelayed(p)
	for _, id := range stale {
		err = cmp.Or(err, s.ownTable().Delete(p, id))
	}
	var sent sitelist.Directives
	if err := cmp.Or(err, s.FillDirectives(p, &sent)); err != nil {
		return err
	}
	for _, b := range slices.SortedFunc(maps.Values(missing), func(a, b admin.Block) int { return a.Added.Compare(b.Added) }) {
		if sitelist.CheckBlocks(append(sent.Blocks, b.Block)) != nil {
			continue
		}
		sent.Blocks = append(sent.Blocks, b.Block)
		id := b.ID()
		b.Added, err = s.stageNextTime(p)
		if err := cmp.Or(err, s.ownTable().Put(p, id, b)); err != nil {
			return err
		}
	}
	return nil
}

// AreBlocksConfirmed reports whether all members and all sites of this mesh enforce the blocks of its centre.
func (s *Service) AreBlocksConfirmed(ctx context.Context) bool {
	x, err := s.loadIndex()
	isWithheld := func(b admin.Block) bool { return b.From == fromCentre && !x.isSent(b) }
	if err != nil || (s.cfg.Fleet.CountSites() > 0 && slices.ContainsFunc(x.all[x.own:], isWithheld)) {
		return false
	}
	unconfirmed := s.CountUnconfirmed()
	if slices.ContainsFunc(x.all[x.own:], s.isEcho) {
		unconfirmed-- // the next site in the ring waits for this confirmation before it gives its own
	}
	return unconfirmed <= 0 && len(s.ListUnconfirmedMembers(ctx)) == 0
}

// isEcho reports whether a received block has come back through a ring of meshes that follow each other.
func (s *Service) isEcho(b admin.Block) bool {
	return len(b.Via) > 1 && slices.Contains(b.Via[:len(b.Via)-1], s.cfg.Catalog.Cluster().ID)
}

// isSent reports whether the mesh's directives cover all digests of a received block.
func (x index) isSent(b admin.Block) bool {
	return !slices.ContainsFunc(b.Digests(), func(d digest.Digest) bool { return x.sent.byDigest[d] == nil })
}

// isRelayed reports whether the own table has a copy of a received block.
func (x index) isRelayed(b admin.Block) bool {
	return b.From == fromCentre && slices.ContainsFunc(x.sent.byDigest[b.Digest], func(own *admin.Block) bool { return own.From == fromCentre })
}
