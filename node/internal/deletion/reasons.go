package deletion

import (
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxNamedReasons limits the lines of admin.Deletion.InUse.
const maxNamedReasons = 20

// describeUse returns why housekeeping would keep what the steps delete, other than for having a tag.
func describeUse(view *metadata.TagView, p Protection, c Criteria, steps []step) (lines []string, err error) {
	var k *Keeper
	var isDescribed map[digest.Digest]bool
	for _, s := range steps {
		if len(lines) >= maxNamedReasons {
			return append(lines[:maxNamedReasons], "and possibly more"), nil
		}
		if k == nil || k.repo != s.repo { // the steps of a repository are adjacent
			if k, err = p.NewKeeper(view, s.repo); err != nil {
				return nil, err
			}
			isDescribed = map[digest.Digest]bool{}
		}
		name := s.repo + ":" + s.tag.Name
		image := s.tag.Digest
		var findings []Finding
		if s.manifest == "" {
			findings = append(findings, k.FindTagReason(s.tag.Name, c))
		} else {
			name = s.repo + "@" + admin.ShortDigest(s.manifest)
			image = s.manifest
		}
		if !isDescribed[image] {
			ofImage, err := k.ExplainReasons(image, c)
			if err != nil {
				return nil, err
			}
			isDescribed[image] = true
			findings = append(findings, slices.DeleteFunc(ofImage, func(f Finding) bool {
				if f.IsEarlierRelease() && (f.Reason != EarlierVersion || s.manifest != "") {
					return f.Of != ""
				}
				return f.Of != "" || (f.Reason != Pulled && f.Reason != AtSite && (f.Reason != Running || (s.manifest == "" && findings[0].Reason == Running)) && (f.Reason != Pinned || s.manifest == ""))
			})...)
		}
		for _, f := range findings {
			if f.Reason != "" {
				lines = append(lines, name+": "+f.String())
			}
		}
	}
	return lines, nil
}

// addEarlierReleases adds to each result of a preview the earlier releases that its steps delete.
func addEarlierReleases(view *metadata.TagView, p Protection, c Criteria, steps []step, results []admin.DeletionResult) error {
	manifestsByTarget := map[int][]digest.Digest{}
	for _, s := range steps {
		if s.manifest != "" {
			manifestsByTarget[s.target] = append(manifestsByTarget[s.target], s.manifest)
		}
	}
	keepers := map[string]*Keeper{}
	earlier := map[string]earlierImages{}
	for i := range results {
		var err error
		repo := results[i].Repository
		if keepers[repo] == nil {
			if keepers[repo], err = p.NewKeeper(view, repo); err != nil {
				return err
			}
			if earlier[repo], err = keepers[repo].loadEarlierImages(c); err != nil {
				return err
			}
		}
		results[i].HasEarlierReleases = len(earlier[repo]) > 0
		if results[i].EarlierReleases, err = keepers[repo].measureShare(earlier[repo], manifestsByTarget[i], c); err != nil {
			return err
		}
	}
	return nil
}
