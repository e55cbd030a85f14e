package imagearchive

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Registry takes many pushes at once; client.Pusher implements it.
type Registry interface {
	// ReuseBlob reports whether repo has the blob now, without an upload. from is a repository that
	// has it, or "".
	ReuseBlob(ctx context.Context, repo string, d digest.Digest, from string) (bool, error)
	PushBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error
	// PushManifest stores a manifest, and sets tag unless that is empty.
	PushManifest(ctx context.Context, repo, tag, mediaType string, d digest.Digest, body []byte) error
	// FetchManifest returns the manifest that tag names, or nil if there is no such tag.
	FetchManifest(ctx context.Context, repo, tag string) ([]byte, error)
	// SetTags sets several tags in one commit. It may be called only if MaySetTagsAtOnce is true.
	SetTags(ctx context.Context, batch admin.TagBatch) (admin.TagBatch, error)
	MaySetTagsAtOnce() bool
}

// Progress follows a push. It gets one call at a time, and only the latest reader of Track is read.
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
func (c *Contents) Push(ctx context.Context, registry Registry, progress Progress) (Pushed, error) {
	p := &pushRun{contents: c, registry: registry, progress: progress, sender: bulk.NewSender(client.IsOverload)}
	pushed, err := p.pushBlobs(ctx)
	if err != nil {
		return pushed, err
	}
	if err := p.pushManifests(ctx); err != nil {
		return pushed, err
	}
	return pushed, p.setTags(ctx)
}

// pushRun is one call of Contents.Push.
type pushRun struct {
	contents *Contents
	registry Registry
	progress Progress
	sender   *bulk.Sender
}

// link is a blob in one repository.
type link struct {
	blob
	repo     string
	from     string // a repository that has the blob already, or ""
	isReused bool
}

// pushBlobs stores each blob in its first repository, from which the others then mount it.
func (p *pushRun) pushBlobs(ctx context.Context) (pushed Pushed, _ error) {
	var first, further []*link
	for _, u := range p.contents.uploads() {
		first = append(first, &link{blob: u.blob, repo: u.repos[0]})
		for _, repo := range u.repos[1:] {
			further = append(further, &link{blob: u.blob, repo: repo, from: u.repos[0]})
		}
	}

	isUploaded := map[digest.Digest]bool{}
	for _, links := range [][]*link{first, further} {
		missing, err := p.reuseBlobs(ctx, links)
		if err != nil {
			return pushed, err
		}
		if err := p.uploadBlobs(ctx, missing); err != nil {
			return pushed, err
		}

		for _, l := range missing {
			if !isUploaded[l.Digest] {
				pushed.Blobs++
				pushed.Bytes += l.Size
			}
			isUploaded[l.Digest] = true
		}
	}
	return pushed, nil
}

// reuseBlobs returns the links that need an upload. The blobs of the others are not read.
func (p *pushRun) reuseBlobs(ctx context.Context, links []*link) (missing []*link, _ error) {
	// A node may read and write a blob that it reuses, so it gets few large ones at once.
	shareOf := func(l *link) int64 { return min(l.Size, bulk.MaxHeldSize) }
	err := bulk.Send(ctx, p.sender, links, shareOf, func(ctx context.Context, l *link) (err error) {
		l.isReused, err = p.registry.ReuseBlob(ctx, l.repo, l.Digest, l.from)
		return l.annotateError(err)
	})
	if err != nil {
		return nil, err
	}

	for _, l := range links {
		if !l.isReused {
			missing = append(missing, l)
		} else if l.from == "" {
			p.progress.Skip(l.Size)
		}
	}
	return missing, nil
}

// uploadBlobs reads one blob after another, because a compressed archive cannot seek.
func (p *pushRun) uploadBlobs(ctx context.Context, links []*link) error {
	read := func(_ context.Context, l *link, store bulk.StoreFunc) error {
		return l.annotateError(p.contents.withBlobReader(l.blob, func(content io.Reader) error {
			return store(p.progress.Track(content), l.Size)
		}))
	}
	upload := func(ctx context.Context, l *link, content io.Reader) error {
		return l.annotateError(p.registry.PushBlob(ctx, l.repo, l.Digest, content))
	}
	return bulk.Upload(ctx, p.sender, bulk.NewBudget(bulk.Memory, 1), links, read, upload)
}

func (l *link) annotateError(err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", l.repo, err)
	}
	return nil
}

// pushManifests stores each manifest once in each of its repositories, after its children. The manifests of tags are
// among them, so that no tag changes if the registry refuses one.
func (p *pushRun) pushManifests(ctx context.Context) error {
	type manifestKey struct {
		repo   string
		digest digest.Digest
	}
	type imageManifest struct {
		*bundle.Manifest
		image *Image // the first that has the manifest
	}
	var keys []manifestKey
	manifests := map[manifestKey]imageManifest{}
	for i := range p.contents.Images {
		image := &p.contents.Images[i]
		for j, m := range image.manifests {
			if key := (manifestKey{image.Repo, m.Digest}); manifests[key].image == nil {
				keys = append(keys, key)
				manifests[key] = imageManifest{&image.manifests[j], image}
			}
		}
	}

	listChildren := func(key manifestKey) (children []manifestKey) {
		for _, child := range manifests[key].Children {
			children = append(children, manifestKey{key.repo, child.Digest})
		}
		return children
	}
	shareOf := func(key manifestKey) int64 { return bulk.ManifestShare(manifests[key].Size) }
	for _, wave := range bulk.Waves(keys, listChildren) {
		err := bulk.Send(ctx, p.sender, wave, shareOf, func(ctx context.Context, key manifestKey) error {
			m := manifests[key]
			if err := p.registry.PushManifest(ctx, key.repo, "", m.MediaType, m.Digest, m.Body); err != nil {
				return fmt.Errorf("%s: %w", m.image.Name(), err)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *pushRun) setTags(ctx context.Context) error {
	var attachments, images []*Image
	for i := range p.contents.Images {
		switch image := &p.contents.Images[i]; {
		case oci.AttachedTo(image.Tag) != "":
			attachments = append(attachments, image)
		case image.Tag != "":
			images = append(images, image)
		}
	}

	// The failure of one request does not cancel these, or a tag could move without its warning.
	shareOf := func(i *Image) int64 { return bulk.ManifestShare(i.rootManifest().Size) }
	err := bulk.Send(ctx, p.sender, attachments, shareOf, func(_ context.Context, i *Image) error {
		return i.setAttachmentTag(ctx, p.registry)
	})
	if err != nil {
		return err
	}

	// Retention and pins rank the tags of a repository by when they were set, and then by name, so chance must not decide
	// their order.
	if p.registry.MaySetTagsAtOnce() {
		return p.setTagsInBatches(ctx, images)
	}

	earlier := map[*Image][]*Image{}
	for i := 1; i < len(images); i++ {
		if images[i].Repo == images[i-1].Repo {
			earlier[images[i]] = images[i-1 : i]
		}
	}
	for _, wave := range bulk.Waves(images, func(i *Image) []*Image { return earlier[i] }) {
		err := bulk.Send(ctx, p.sender, wave, shareOf, func(ctx context.Context, i *Image) error {
			return i.setTag(ctx, p.registry)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *pushRun) setTagsInBatches(ctx context.Context, images []*Image) error {
	for chunk := range slices.Chunk(images, metadata.MaxTagsAtOnce) {
		var batch admin.TagBatch
		for _, i := range chunk {
			batch.Tags = append(batch.Tags, admin.BatchTag{Repository: i.Repo, Tag: i.Tag, Image: i.rootManifest().Digest.String()})
		}

		if _, err := p.registry.SetTags(ctx, batch); err != nil {
			return err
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
