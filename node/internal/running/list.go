package running

import (
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// listAgeIntervals is how many times Config.Interval the assessment of ListImages may be old.
const listAgeIntervals = 12

// ListImages returns the manifests that machines have reported today, yesterday or last, with repetitions. A tag stands for
// the image that it names here. Running is set for those that the current reports have.
func (s *Service) ListImages(ctx context.Context) (images []sitelist.UsedImage, _ error) {
	ctx, cancel := context.WithTimeout(ctx, summaryTimeout)
	defer cancel()
	a, isFresh := s.awaitAssessment(ctx, listAgeIntervals*s.cfg.Interval)
	u, err := s.currentUnion()
	if err != nil {
		return nil, err
	}

	isUnknown := !isFresh || a.err != nil || len(a.list.Silent) > 0 // any of the images may still run then
	for i, e := range u.entries {
		if !u.mayStillRun(e) && e.LastDay != u.calendar.LastReportDay {
			continue
		}

		for _, d := range []digest.Digest{i.Digest, s.findTagged(i.Repo, i.Tag)} {
			if d != "" {
				isRunning := isUnknown || a.runs.digests[d]
				images = append(images, sitelist.UsedImage{Repo: i.Repo, Digest: d, Running: isRunning})
			}
		}
	}
	return images, nil
}

// findTagged returns the manifest that a tag names in this replica, or "". The arguments may be empty.
func (s *Service) findTagged(repo, tag string) digest.Digest {
	if repo == "" || tag == "" {
		return ""
	}
	d, _ := s.resolveStored(repo, oci.Reference{Tag: tag})
	return d
}
