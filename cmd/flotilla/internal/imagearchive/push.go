package imagearchive

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Registry takes pushes; client.Pusher implements it.
type Registry interface {
	// ReuseBlob reports whether repo has the blob now, without an upload. from is a repository that
	// has it, or "".
	ReuseBlob(ctx context.Context, repo string, d digest.Digest, from string) (bool, error)
	PushBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error
	// PushManifest stores a manifest, and sets tag unless that is empty.
	PushManifest(ctx context.Context, repo, tag, mediaType string, d digest.Digest, body []byte) error
	// FetchManifest returns the manifest that tag names, or nil if there is no such tag.
	FetchManifest(ctx context.Context, repo, tag string) ([]byte, error)
}

// Progress follows a push.
type Progress interface {
	Track(content io.Reader) io.Reader // returns a reader that counts the bytes of an upload
	Skip(size int64)                   // counts a blob that needed no upload
}

// Pushed counts the blobs that a push has uploaded.
type Pushed struct {
	Blobs int   `json:"blobs"`
	Bytes int64 `json:"bytes"`
}

// upload is a blob with the repositories that need it.
type upload struct {
	blob
	repos []string
}

// uploads returns each blob once, in the order of the archive.
func (c *Contents) uploads() []*upload {
	byDigest := map[digest.Digest]*upload{}
	for _, image := range c.Images { // sorted by repository
		for _, b := range image.blobs {
			if u := byDigest[b.Digest]; u == nil {
				byDigest[b.Digest] = &upload{b, []string{image.Repo}}
			} else if u.repos[len(u.repos)-1] != image.Repo {
				u.repos = append(u.repos, image.Repo)
			}
		}
	}
	return slices.SortedFunc(maps.Values(byDigest), func(a, b *upload) int {
		return cmp.Or(cmp.Compare(a.position, b.position), cmp.Compare(a.Digest, b.Digest))
	})
}

// Blobs returns the distinct blobs of all images.
func (c *Contents) Blobs() (blobs []bundle.File) {
	for _, u := range c.uploads() {
		blobs = append(blobs, u.File)
	}
	return blobs
}

// Verify reads all blobs, and checks their digests.
func (c *Contents) Verify(progress Progress) error {
	for _, u := range c.uploads() {
		err := c.withBlobReader(u.blob, func(content io.Reader) error {
			_, err := io.Copy(io.Discard, progress.Track(content))
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *Contents) withBlobReader(b blob, use func(io.Reader) error) (err error) {
	var content io.ReadCloser
	if b.path == "" {
		content, err = bundle.OpenBlob(c.archive, b.File)
	} else {
		content, err = bundle.OpenVerified(c.archive, b.path, b.File)
	}
	if err != nil {
		return err
	}
	defer content.Close()
	return use(content)
}

// Push uploads the images. It sets no tag until all content is stored, so a damaged archive changes
// none, and it sets the tags of signatures first. A repeated push skips the blobs that have arrived.
func (c *Contents) Push(ctx context.Context, registry Registry, progress Progress) (pushed Pushed, _ error) {
	for _, u := range c.uploads() {
		isUploaded, err := c.pushBlob(ctx, registry, u, progress)
		if err != nil {
			return pushed, err
		}
		if isUploaded {
			pushed.Blobs, pushed.Bytes = pushed.Blobs+1, pushed.Bytes+u.Size
		} else {
			progress.Skip(u.Size)
		}
	}
	for _, image := range c.Images {
		for _, m := range image.manifests {
			if err := registry.PushManifest(ctx, image.Repo, "", m.MediaType, m.Digest, m.Body); err != nil {
				return pushed, fmt.Errorf("%s: %w", image.Name(), err)
			}
		}
	}
	return pushed, c.setTags(ctx, registry)
}

func (c *Contents) setTags(ctx context.Context, registry Registry) error {
	for n, image := range c.Images {
		if oci.AttachedTo(image.Tag) != "" {
			if err := c.Images[n].setAttachmentTag(ctx, registry); err != nil {
				return err
			}
		}
	}
	for _, image := range c.Images {
		if image.Tag != "" && oci.AttachedTo(image.Tag) == "" {
			if err := image.setTag(ctx, registry); err != nil {
				return err
			}
		}
	}
	return nil
}

func (i Image) setTag(ctx context.Context, registry Registry) error {
	m := i.rootManifest()
	if err := registry.PushManifest(ctx, i.Repo, i.Tag, m.MediaType, m.Digest, m.Body); err != nil {
		return fmt.Errorf("%s: %w", i.Name(), err)
	}
	return nil
}

func (c *Contents) pushBlob(ctx context.Context, registry Registry, u *upload, progress Progress) (isUploaded bool, _ error) {
	from := ""
	for _, repo := range u.repos {
		isReused, err := registry.ReuseBlob(ctx, repo, u.Digest, from)
		if err == nil && !isReused {
			isUploaded = true
			err = c.withBlobReader(u.blob, func(content io.Reader) error { return registry.PushBlob(ctx, repo, u.Digest, progress.Track(content)) })
		}
		if err != nil {
			return false, fmt.Errorf("%s: %w", repo, err)
		}
		from = repo
	}
	return isUploaded, nil
}
