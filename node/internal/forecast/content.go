package forecast

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

// contentKey is equal for entries that need the same blobs.
type contentKey struct {
	image                            oci.ImageID
	platforms, attachments, selected string
}

// collectContent returns the manifests and blobs of an entry of a list.
func (r *run) collectContent(ctx context.Context, image sitelist.Image) (bundle.Content, error) {
	key := contentKey{
		image:     oci.ImageID{Repository: image.Repo, Digest: image.Digest},
		platforms: strings.Join(image.Platforms, ","), attachments: strings.Join(image.Attachments, ","), selected: strings.Join(image.Selected, ","),
	}
	if content, isKnown := r.contents[key]; isKnown {
		return content, nil
	}
	progress.Advance(ctx)
	content, err := bundle.CollectContent(ctx, r.Manifests, image)
	if err == nil {
		r.contents[key] = content
	}
	return content, err
}

// listStoredBlobs returns the blobs that the sites of a class have, as an inventory would.
func (r *run) listStoredBlobs(ctx context.Context, class *fleet.ReceiverClass) (map[digest.Digest]bool, error) {
	has := map[digest.Digest]bool{}
	for _, image := range slices.Concat(class.Served, class.Stored) {
		content, err := r.collectContent(ctx, image)
		if oci.IsManifestUnknown(err) {
			r.addNote("the centre has deleted images of %s that sites have; layers which those share with the new ones count as missing", image.Repo)
			continue
		}
		if err != nil {
			return nil, err
		}
		for _, blob := range slices.Concat(content.Blobs, content.Optional) {
			has[blob.Digest] = true
		}
	}
	return has, context.Cause(ctx)
}

// collectWanted returns what the sites download for an entry of the image with the given name.
func (r *run) collectWanted(ctx context.Context, name string, entry sitelist.Image) (bundle.Content, error) {
	content, err := r.collectContent(ctx, entry)
	if err != nil {
		return content, err
	}
	root := content.Manifests[len(content.Manifests)-1]
	isSingle := len(root.Children) == 0 && len(root.Blobs) > 0
	isForOthers := isSingle && len(entry.Platforms) > 0 && r.CheckPlatform(ctx, root.Blobs[0], entry.ParsePlatforms()) != nil
	if content.LacksPlatforms || isForOthers {
		r.addNote("%s has no image for %s, so sites that are pinned to only that platform will not get it", name, strings.Join(entry.Platforms, " or "))
		return bundle.Content{}, nil
	}
	if len(content.Missing) > 0 {
		r.addNote("the centre does not have the images of %s for %.400s, so they are not counted", name, strings.Join(content.Missing, ", "))
	}
	return content, nil
}

// nameServedImages returns the images of the forecast's repositories that the sites of a class serve. A tag such as stable
// tells no version, so each has another of its tags at the centre if there is one.
func (r *run) nameServedImages(class *fleet.ReceiverClass) (have []admin.ForecastImage, _ error) {
	err := r.Catalog.ViewTags(func(view *metadata.TagView) error {
		isNamed := map[oci.ImageID]bool{}
		for _, image := range class.Served {
			id := oci.ImageID{Repository: image.Repo, Digest: image.Digest}
			isOfInterest := slices.ContainsFunc(r.ids, func(wanted oci.ImageID) bool { return wanted.Repository == image.Repo })
			if !isOfInterest || isNamed[id] || oci.SubjectOfTag(image.Tag, image.Digest) != "" {
				continue
			}
			isNamed[id] = true
			relations, err := view.Relations(image.Repo, image.Digest)
			if err != nil && !oci.IsManifestUnknown(err) {
				return err
			}
			tags := relations.Tags
			name := image.Repo + "@" + admin.ShortDigest(image.Digest)
			if i := slices.IndexFunc(tags, func(tag metadata.TagDetails) bool { return tag.Name != image.Tag }); len(tags) > 0 {
				name = image.Repo + ":" + tags[max(i, 0)].Name
			}
			have = append(have, admin.ForecastImage{Name: name, Digest: image.Digest})
		}
		return nil
	})
	return have, err
}

// maxNotes bounds a response about many images.
const maxNotes = 50

// addNote adds a line to the forecast, unless it has that line already.
func (r *run) addNote(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); !slices.Contains(r.notes, note) && len(r.notes) < maxNotes {
		r.notes = append(r.notes, note)
	}
}
