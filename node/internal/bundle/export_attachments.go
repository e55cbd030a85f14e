package bundle

import (
	"context"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	// parallelSearches limits the images of one export whose attachments are fetched at once.
	parallelSearches = 16
	// maxSearchRounds limits how often an export searches, if tags move to other images meanwhile.
	maxSearchRounds = 3
)

// searchedImage is an entry of a list whose attachments were searched for at its upstream.
type searchedImage struct {
	name   sitelist.Name
	digest digest.Digest
}

// listWithAttachments returns the list of an export after the mesh has fetched the attachments of its mirrored images,
// which no pull brings. omissions has a line for each image for which that has failed.
func (s *Service) listWithAttachments(
	ctx context.Context, req admin.BundleRequest,
) (list sitelist.List, omissions []string, err error) {
	results := map[searchedImage]error{}
	for round := 0; ; round++ {
		if list, err = s.listImagesInScope(ctx, req); err != nil {
			return list, nil, err
		}

		images := s.selectMirroredImages(list)
		pending := slices.DeleteFunc(slices.Clone(images), func(image sitelist.Image) bool {
			_, isSearched := results[searchedImage{image.Name(), image.Digest}]
			return isSearched
		})
		if len(pending) == 0 || round == maxSearchRounds {
			return list, describeFailedSearches(images, results), nil
		}

		if err := s.fetchAttachments(ctx, pending, results); err != nil {
			return list, nil, err
		}
	}
}

// selectMirroredImages returns the entries of list that may have further attachments at an upstream.
func (s *Service) selectMirroredImages(list sitelist.List) []sitelist.Image {
	return slices.DeleteFunc(slices.Clone(list.Images), func(image sitelist.Image) bool {
		isAttachment := oci.SubjectOfTag(image.Tag, image.Digest) != ""
		if isAttachment || image.IsBlocked() || slices.Contains(image.Attachments, "none") {
			return true
		}
		// A site has the attachments of the images that its own list has brought.
		return !s.cfg.Mirror.Wants(image.Repo) || s.cfg.IsFromList(image.Repo, image.Digest)
	})
}

// fetchAttachments adds the outcome for each of the images to results. It fails only if ctx ends.
func (s *Service) fetchAttachments(ctx context.Context, images []sitelist.Image, results map[searchedImage]error) error {
	errs := make([]error, len(images))
	var searches errgroup.Group
	searches.SetLimit(parallelSearches)
	for i, image := range images {
		progress.BeginWait(ctx, "fetching the signatures of mirrored images", progress.MaxWait)
		searches.Go(func() error {
			errs[i] = s.cfg.Prefetcher.FetchAttachments(ctx, image)
			return ctx.Err()
		})
	}
	err := searches.Wait()

	for i, image := range images {
		results[searchedImage{image.Name(), image.Digest}] = errs[i]
	}
	return err
}

func describeFailedSearches(images []sitelist.Image, results map[searchedImage]error) (lines []string) {
	const format = "%s may lack signatures and other attachments of its upstream (%.200s)"
	for _, image := range images {
		switch err, isSearched := results[searchedImage{image.Name(), image.Digest}]; {
		case !isSearched:
			lines = append(lines, fmt.Sprintf(format, image.Name(), "the tag has moved during the export"))
		case err != nil:
			lines = append(lines, fmt.Sprintf(format, image.Name(), mirror.SummarizeError(err)))
		}
	}
	return lines
}
