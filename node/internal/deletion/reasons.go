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
			ofImage, err := k.FindReasons(image, c)
			if err != nil {
				return nil, err
			}
			isDescribed[image] = true
			findings = append(findings, slices.DeleteFunc(ofImage, func(f Finding) bool {
				if f.Reason == Previous {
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
