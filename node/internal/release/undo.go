package release

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

var errNotUndoable = oci.ErrConflict.Because("that change cannot be undone: it did not move a tag, or one of the tags that moved with it has moved again since")

// planUndo returns the plan that takes the tags of a change to the release before. Its targets may be deleted, so that the
// client can offer to bring them back.
func (s *Service) planUndo(ctx context.Context, viewer api.ReleaseViewer, number uint64) (admin.RollbackPlan, error) {
	change, isFound := s.findChange(number)
	if !isFound {
		return admin.RollbackPlan{}, errNotUndoable
	}
	siblings, err := s.listSiblings(change)
	if err != nil {
		return admin.RollbackPlan{}, err
	}
	var series *recall.Series
	err = s.read(viewer, func(r *reader) (err error) {
		series, err = r.readUndoneTags(change, siblings)
		return err
	})
	if err != nil || series == nil {
		return admin.RollbackPlan{}, cmp.Or(err, error(errNotUndoable))
	}
	target := series.Releases[len(series.Releases)-2]
	plan, err := s.buildPlan(ctx, viewer, series, target, series.CountPushesSince(target) > 0)
	if obstacle := describeObstacle(plan.Changes, admin.ImageDeleted, admin.ImageIncomplete); obstacle != "" && err == nil {
		err = oci.ErrConflict.Because("the change cannot be undone, because %s", obstacle)
	}
	return plan, err
}

// listSiblings returns the changes that may belong to the transaction of c, because they have its time.
func (s *Service) listSiblings(c metadata.NameChange) ([]metadata.NameChange, error) {
	const reach = metadata.MaxTagsAtOnce
	near, _, err := s.Catalog.HistoryAfter(c.Number-min(c.Number, reach), 2*reach)
	return slices.DeleteFunc(near, func(other metadata.NameChange) bool { return !other.Time.Equal(c.Time) }), err
}

func isMove(c metadata.NameChange) bool {
	return c.Kind == metadata.TagSet && c.Before != "" && len(c.Tags) == 1
}

func tagOf(c metadata.NameChange) recall.Tag { return recall.Tag{Repo: c.Repository, Name: c.Tags[0]} }

// readUndoneTags returns the releases of the tags that the transaction of c has moved, and of their groups. It returns nil
// unless c belongs to the last of these releases, because undoing any other would mix two.
func (r *reader) readUndoneTags(c metadata.NameChange, siblings []metadata.NameChange) (*recall.Series, error) {
	if !isMove(c) || !r.viewer.MayList(c.Repository) {
		return nil, nil
	}
	own, err := r.readGroupOf(tagOf(c))
	moves := own.moves[tagOf(c)]
	if err != nil || len(moves) < 2 {
		return nil, err
	}
	last := moves[len(moves)-1]
	if last.Digest != c.Digest || !last.Time.Equal(c.Time) || last.Step > c.Number {
		return nil, nil
	}
	all := maps.Clone(own.moves)
	for _, sibling := range siblings {
		if !isMove(sibling) || all[tagOf(sibling)] != nil || !r.viewer.MayList(sibling.Repository) {
			continue
		}
		other, err := r.readGroupOf(tagOf(sibling))
		if err != nil {
			return nil, err
		}
		isInTransaction := func(move metadata.TagMove) bool { return move.Step == last.Step && move.Time.Equal(last.Time) }
		if slices.ContainsFunc(other.moves[tagOf(sibling)], isInTransaction) {
			maps.Copy(all, other.moves)
		}
	}
	getSeries := own.getSeries
	if len(all) > len(own.moves) {
		getSeries = all.listReleases
	}
	series := getSeries()
	if n := len(series.Releases); n < 2 || series.FindMove(series.Releases[n-2], tagOf(c)) != len(moves)-2 {
		return nil, nil
	}
	return series, nil
}

// FindUndoable implements api.Releases.
func (s *Service) FindUndoable(viewer api.ReleaseViewer, changes []metadata.NameChange) (map[uint64]bool, error) {
	siblings := map[time.Time][]metadata.NameChange{}
	for _, c := range changes {
		if siblings[c.Time] != nil {
			continue
		}
		found, err := s.listSiblings(c)
		if err != nil {
			return nil, err
		}
		siblings[c.Time] = found
	}
	isUndoable := map[uint64]bool{}
	return isUndoable, s.read(viewer, func(r *reader) error {
		isCovered := map[recall.Tag]bool{}
		for _, c := range changes {
			if !isMove(c) || isCovered[tagOf(c)] {
				continue
			}
			series, err := r.readUndoneTags(c, siblings[c.Time])
			if err != nil {
				return err
			}
			if series == nil {
				continue
			}
			isUndoable[c.Number] = true
			for _, tag := range series.Slots {
				isCovered[tag] = true
			}
		}
		return nil
	})
}
