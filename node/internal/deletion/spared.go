package deletion

import (
	"context"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxSparedNames limits admin.DeletionResult.Spared.
const maxSparedNames = 100

// loadHousekeeping returns what a deletion of untagged images must spare. Nobody has chosen those images one by one,
// so it is all that the mesh's own housekeeping respects, except for pulls.
func (d *Deleter) loadHousekeeping(ctx context.Context) (Protection, error) {
	if d.LoadReasons == nil {
		return Protection{}, nil
	}

	protection, _, err := d.LoadReasons(ctx)
	if err != nil {
		const refusal = "it is not known which untagged images are pinned or in use; try again, or delete by digest"
		return protection, oci.ErrUnavailable.Because(refusal).Wrap(err)
	}
	return protection, nil
}

// findReasonToSpare returns the strongest binding reason that the manifest d itself has, or the zero Finding.
// The reasons of its index or subject do not count, because these keep d by staying.
func (k *Keeper) findReasonToSpare(d digest.Digest) (Finding, error) {
	findings, err := k.ExplainReasons(d, Criteria{})
	i := slices.IndexFunc(findings, func(f Finding) bool { return f.IsBinding() && f.Of == "" })
	if i < 0 {
		return Finding{}, err
	}
	return findings[i], err
}

// spareIfNeeded reports whether the manifest d stays although the target has reached it.
func (p *repoPlan) spareIfNeeded(d digest.Digest, target int) (isSpared bool, _ error) {
	if !p.targets[target].Untagged {
		return false, nil
	}

	finding, err := p.housekeeper.findReasonToSpare(d)
	if err != nil || finding.Reason == "" {
		return false, err
	}

	if _, isKnown := p.spared[d]; !isKnown {
		p.spared[d] = sparedImage{finding, target}
	}
	return true, nil
}

type sparedImage struct {
	Finding
	target int
}

// reportSpared adds the spared images to the results, unless another target deletes them by name.
func (p *repoPlan) reportSpared() {
	for _, d := range slices.Sorted(maps.Keys(p.spared)) {
		if p.isDeleted(d) {
			continue
		}

		image := p.spared[d]
		result := &p.results[image.target]
		result.SparedCount++
		if len(result.Spared) < maxSparedNames {
			result.Spared = append(result.Spared, admin.SparedImage{Digest: d, Reason: image.String()})
		}
	}
}

// checkNothingToSpare returns errOutdated if an untagged image of the batch has gained a reason to stay since the plan.
func (d *Deleter) checkNothingToSpare(ctx context.Context, batch []step) error {
	unnamed := slices.DeleteFunc(slices.Clone(batch), func(s step) bool { return !s.isOfUntagged })
	if len(unnamed) == 0 {
		return nil
	}

	protection, err := d.loadHousekeeping(ctx)
	if err != nil {
		return err
	}
	return d.catalog.ViewTags(func(view *metadata.TagView) (err error) {
		var k *Keeper
		for _, s := range unnamed {
			if k == nil || k.repo != s.repo { // the steps of a repository are adjacent
				if k, err = protection.NewKeeper(view, s.repo); err != nil {
					return err
				}
			}

			finding, err := k.findReasonToSpare(s.manifest)
			if err != nil {
				return err
			}
			if finding.Reason != "" {
				return errOutdated
			}
		}
		return nil
	})
}
