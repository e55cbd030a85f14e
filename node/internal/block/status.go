package block

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// Fleet knows which sites have confirmed the mesh's own blocks, which it gets oldest first. fleet.Centre implements it.
type Fleet interface {
	// SurveyBlocks asks all members. It returns the blocks with their counts.
	SurveyBlocks(ctx context.Context, own []admin.Block) (admin.BlockList, error)
	// CountUnconfirmed uses only what this node knows.
	CountUnconfirmed(own []admin.Block) int
	// ListLostBlocks uses only what this node knows. Like SurveyBlocks, it repeats what the sites last reported.
	ListLostBlocks() []admin.LostBlock
	// ListBlockedTags returns, sorted, the tags that are pinned for sites and point to a blocked image.
	ListBlockedTags() []sitelist.Name
	CountSites() int
	// CountUnheardSinceRestore counts the sites whose last report is from before a restore or a recovery.
	CountUnheardSinceRestore() int
	CountStates() (states, pauses map[string]int)
}

// ListBlocks implements api.Blocks.
func (s *Service) ListBlocks(ctx context.Context) (list admin.BlockList, err error) {
	x, err := s.loadIndex()
	if err == nil && (x.own > 0 || s.cfg.Fleet.CountSites() > 0) {
		list, err = s.cfg.Fleet.SurveyBlocks(ctx, x.all[:x.own])
	}
	list.PinnedTags = s.cfg.Fleet.ListBlockedTags()
	list.UnconfirmedMembers = s.ListUnconfirmedMembers(ctx)
	list.Lost = x.removeDecided(list.Lost)
	list.Blocks = slices.Concat(list.Blocks, x.unrelayed)
	list.Warnings = append(list.Warnings, s.describeOnlyReceived()...)
	s.addOwnMachines(ctx, list.Blocks)
	for i := range list.Blocks {
		list.Blocks[i].RunningAt.Checked = true
	}
	return list, err
}

// addOwnMachines notes in each of blocks which of the mesh's own machines run its image.
func (s *Service) addOwnMachines(ctx context.Context, blocks []admin.Block) {
	if len(blocks) == 0 {
		return
	}
	images, unknown := s.cfg.ListRunning(ctx)
	s.markUnknownRuns(blocks, unknown)

	for _, image := range images {
		for i := range blocks {
			if !slices.Contains(blocks[i].Digests(), image.Blocked) {
				continue
			}
			at := &blocks[i].RunningAt
			at.Here = true
			at.Machines = slices.Compact(slices.Sorted(slices.Values(slices.Concat(at.Machines, image.Machines))))
			at.Pods = slices.Compact(slices.Sorted(slices.Values(slices.Concat(at.Pods, image.Pods))))
		}
	}
}

// CountBlocks implements api.Blocks.
func (s *Service) CountBlocks() int {
	x, _ := s.loadIndex() // requests report the error
	return x.own + len(x.unrelayed)
}

// CountRefusedPulls returns the number of requests for a blocked manifest since the start of the node.
func (s *Service) CountRefusedPulls() int64 { return s.refusedPulls.Load() }

// CountUnconfirmed returns the number of sites that are not known here to enforce all blocks.
func (s *Service) CountUnconfirmed() int {
	x, _ := s.loadIndex() // requests report the error
	if x.own == 0 {
		return 0
	}
	return s.cfg.Fleet.CountUnconfirmed(x.all[:x.own])
}

// receivedBlocks dates the blocks that lists have brought. Their ledger is rewritten with every list, so its current
// revision would make members seem behind that have had the blocks for long.
type receivedBlocks struct {
	blocks   []admin.Block
	revision uint64
}

// findRevision returns index.revision, which is 0 without blocks.
func (s *Service) findRevision(received []admin.Block) (revision uint64, _ error) {
	last := s.lastReceived.Load()
	if last == nil || !reflect.DeepEqual(last.blocks, received) {
		last = &receivedBlocks{received, s.cfg.ReceivedRevision()}
		s.lastReceived.Store(last)
	}
	if len(received) > 0 {
		revision = last.revision
	}
	own, ownErr := s.cfg.Settings.List(s.ownTable().Prefix)
	learned, learnedErr := s.cfg.Settings.List(s.upstreamTable().Prefix)
	for _, record := range slices.Concat(own, learned) {
		revision = max(revision, record.Revision)
	}
	return revision, cmp.Or(ownErr, learnedErr)
}

// Revision returns the log entry that a member needs to enforce all blocks, or 0 if there are none.
func (s *Service) Revision() uint64 {
	x, _ := s.loadIndex() // requests report the error
	return x.revision
}

// ListUnconfirmedMembers returns the sorted names of the members that may lack a block.
func (s *Service) ListUnconfirmedMembers(ctx context.Context) []string {
	return s.cfg.Members.ListUnconfirmed(ctx, s.Revision())
}

// MemberWarnings returns the line for flotilla status about the members that have not confirmed all blocks.
func (s *Service) MemberWarnings(ctx context.Context) []string {
	return describeUnconfirmedMembers(s.ListUnconfirmedMembers(ctx))
}

func describeUnconfirmedMembers(names []string) []string {
	if len(names) == 0 {
		return nil
	}
	return []string{"members that have not confirmed the newest block, and may still serve its image: " + health.AbbreviateNames(names)}
}

// TagWarnings returns the line for flotilla status about pinned tags that are blocked. Like Warnings, it names none.
func (s *Service) TagWarnings() []string {
	if n := len(s.cfg.Fleet.ListBlockedTags()); n > 0 {
		return []string{fmt.Sprintf("tags that are pinned for sites and point to a blocked image: %d; flotilla block list names them", n)}
	}
	return nil
}

// ListLostBlocks returns the blocks that sites keep and this mesh has lost, as far as this node knows their reports.
func (s *Service) ListLostBlocks() []admin.LostBlock {
	if s.cfg.Fleet.CountSites() == 0 {
		return nil
	}
	x, _ := s.loadIndex() // requests report the error
	return x.removeDecided(s.cfg.Fleet.ListLostBlocks())
}

// Warnings returns the lines for flotilla status. They name no site and no image, because every account may read them.
func (s *Service) Warnings() (lines []string) {
	if n := s.CountUnconfirmed(); n > 0 {
		lines = append(lines, fmt.Sprintf("sites that have not confirmed a block, and may serve its image: %d; flotilla block list names them", n))
	}
	if n := len(s.ListLostBlocks()); n > 0 {
		lines = append(lines, fmt.Sprintf("images that sites still block, but that this mesh serves because it has lost the block: %d; flotilla block list names them", n))
	}
	return append(lines, s.describeOnlyReceived()...)
}

// describeOnlyReceived returns the warning about the blocks that this mesh enforces, and its sites do not.
func (s *Service) describeOnlyReceived() (lines []string) {
	if n := s.countOnlyReceived(); n > 0 && s.cfg.Fleet.CountSites() > 0 {
		lines = append(lines, fmt.Sprintf("blocks of a centre, bundle or upstream that this mesh's own sites do not get: %d; pass them on with flotilla block add", n))
	}
	return lines
}

// countOnlyReceived returns the number of received blocks whose image no block of this mesh covers.
func (s *Service) countOnlyReceived() (n int) {
	x, _ := s.loadIndex() // requests report the error
	for _, b := range x.all[x.own:] {
		if !x.isSent(b) {
			n++
		}
	}
	return n
}

// describeEffectOnSites returns a warning for each kind of site at which a block does more, or less, than a rollback.
// Package release tells about the paused ones.
func (s *Service) describeEffectOnSites() (lines []string) {
	states, _ := s.cfg.Fleet.CountStates()
	// A ship, and a site that has left this centre for another, stay held.
	const passesHold = "that serve the image switch to the tag's current image at the centre, although they are held; " +
		"check with flotilla where IMAGE --site SITE, because flotilla edge resume would move their other tags too"
	if n := states[admin.SiteHeld]; n > 0 {
		lines = append(lines, fmt.Sprintf("held sites: %d; after a restore, connected ones %s", n, passesHold))
	}
	if n := s.cfg.Fleet.CountUnheardSinceRestore(); n > 0 {
		lines = append(lines, fmt.Sprintf("sites that have not reported since this centre was restored: %d; once they connect, those %s", n, passesHold))
	}
	return lines
}
