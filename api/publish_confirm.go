package api

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxMissingBlobsListed limits the digests in the detail of a refusal.
	maxMissingBlobsListed = 32
	// blobsPerCopyCheck and maxCopyChecks say how many blobs one goroutine checks for a live copy, and how
	// many goroutines do so. Most blobs are on this node's disk, and the others cost a round trip each.
	blobsPerCopyCheck, maxCopyChecks = 4, 16
)

// publishedImage is an image whose parts are checked before a publication.
type publishedImage struct {
	repo   string // has its manifests
	digest digest.Digest
	filter oci.WalkFilter
	// copiedTo, if set, is another repository whose links count.
	copiedTo string
	// manifest and body are set for a root that the publication stores.
	manifest oci.Manifest
	body     []byte
}

// imageConfirmer decides whether images are fit for a tag.
type imageConfirmer struct {
	catalog *metadata.Catalog
	blobs   Blobs
	// limitRead wraps each read of a manifest that is stored as a blob.
	limitRead func(metadata.BodyReader) metadata.BodyReader
}

// ConfirmImage returns nil once the selected platforms of a stored image are as complete and as durable as a
// push requires. It is for tags that a node sets without a request.
func ConfirmImage(ctx context.Context, catalog *metadata.Catalog, blobs Blobs, repo string, d digest.Digest, filter oci.WalkFilter) error {
	c := imageConfirmer{
		catalog:   catalog,
		blobs:     blobs,
		limitRead: func(read metadata.BodyReader) metadata.BodyReader { return read },
	}
	_, err := c.confirm(ctx, []publishedImage{{repo: repo, digest: d, filter: filter}})
	return err
}

// imageParts has those parts of some images that the local replica knows.
type imageParts struct {
	needed       []digest.Digest // linked blobs that a pull needs, and manifests that are stored as blobs
	foreign      []digest.Digest // linked non-distributable layers
	hasAbsent    bool            // a part of any kind is absent
	errAbsent    error           // names absent configs and layers
	errTruncated error           // an index exceeds the limits of oci.Check
}

// confirm checks that each config and layer of the images is linked and has a live copy, and waits until all
// parts are in two zones if the mesh requires that. An index may lack entries, as the specification allows.
// lacksBlobs is true if a mesh that allows sparse images has accepted an absent blob.
func (c imageConfirmer) confirm(ctx context.Context, images []publishedImage) (lacksBlobs bool, _ error) {
	parts, err := c.listParts(ctx, images)
	if parts.hasAbsent { // this replica may lag behind an upload or a mount
		if err = c.catalog.Sync(ctx); err == nil {
			parts, err = c.listParts(ctx, images)
		}
	}
	if err != nil {
		return false, err
	}
	lacksBlobs = parts.errAbsent != nil
	if lacksBlobs && !c.catalog.Cluster().AllowSparse {
		return true, parts.errAbsent
	}
	progress.BeginWait(ctx, "waiting for replication", maxRestoreStepTime)
	if err := c.requireLiveCopies(ctx, parts.needed); err != nil {
		return lacksBlobs, err
	}
	return lacksBlobs, c.blobs.ConfirmInTwoZones(ctx, func() ([]digest.Digest, error) {
		return slices.Concat(parts.needed, parts.foreign), parts.errTruncated
	})
}

func (c imageConfirmer) listParts(ctx context.Context, images []publishedImage) (parts imageParts, _ error) {
	for _, image := range images {
		read := c.limitRead(newBodyReader(c.catalog, c.blobs, image.repo))
		loadStored := metadata.NewLoader(c.catalog, image.repo, func(ctx context.Context, d digest.Digest) ([]byte, error) {
			parts.needed = append(parts.needed, d)
			return read(ctx, d)
		})
		load := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
			if d == image.manifest.Digest {
				return image.manifest, image.body, nil
			}
			return loadStored(ctx, d)
		}
		found, err := oci.Check(oci.Walk(ctx, image.digest, load, image.filter), metadata.NewLinkLookup(c.catalog, image.repo, cmp.Or(image.copiedTo, image.repo)))
		parts.hasAbsent = parts.hasAbsent || slices.ContainsFunc(found.Parts, func(p oci.Part) bool { return p.State == oci.PartAbsent })
		if errors.Is(err, oci.ErrUnsupported) {
			parts.errTruncated = err
		} else if err != nil {
			return parts, err
		}
		parts.needed = append(parts.needed, found.Present(oci.PartConfig, oci.PartLayer, oci.PartCacheBlob)...)
		parts.foreign = append(parts.foreign, found.Present(oci.PartForeignLayer)...)
		if absent := found.Missing(oci.PartConfig, oci.PartLayer); len(absent) > 0 && parts.errAbsent == nil {
			parts.errAbsent = describeAbsentBlobs(image, absent)
		}
	}
	return parts, nil
}

func describeAbsentBlobs(image publishedImage, absent []oci.Descriptor) error {
	var digests []string
	for _, b := range absent[:min(len(absent), maxMissingBlobsListed)] {
		digests = append(digests, b.Digest.String())
	}
	return oci.ErrManifestBlobUnknown.Because("%s lacks the blob %s of the image %s", image.repo, digests[0], image.digest).WithDetail(digests)
}

// errNoLiveCopy is the cause of a refusal by requireLiveCopies, unless the bucket has the blob.
var errNoLiveCopy = errors.New("no live copy")

// requireLiveCopies returns ErrUnavailable if neither a node that is up nor the bucket supplies one of the linked blobs ds.
func (c imageConfirmer) requireLiveCopies(ctx context.Context, ds []digest.Digest) error {
	check := func(ds []digest.Digest) error {
		for _, d := range ds {
			if c.blobs.HasLiveCopy(ctx, d) {
				continue
			}
			if isSaved, _ := c.catalog.IsInBucket(d); isSaved { // an error only changes the advice
				return admin.NewBucketError("the blob " + d.String())
			}
			return oci.ErrUnavailable.Because("no node that holds the blob %s can be reached: wait for the nodes that are down, or push the image again", d).Wrap(errNoLiveCopy)
		}
		return nil
	}
	if len(ds) <= blobsPerCopyCheck {
		return check(ds)
	}
	var checks errgroup.Group
	checks.SetLimit(maxCopyChecks)
	for chunk := range slices.Chunk(ds, blobsPerCopyCheck) {
		checks.Go(func() error { return check(chunk) })
	}
	return checks.Wait()
}

// maxRestoreStepTime is how long one step of a restore counts as advancing. It is generous, because a
// large blob may cross a slow link, and a copy that stalls fails by itself.
const maxRestoreStepTime = 6 * time.Hour

// newBodyReader returns a reader for the manifests of repo that are stored as blobs. It replaces a copy of
// the wrong size.
func newBodyReader(catalog *metadata.Catalog, blobs Blobs, repo string) metadata.BodyReader {
	return metadata.NewBodyReader(func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
		stored, err := catalog.ManifestHere(repo, d)
		if err != nil {
			return nil, 0, err
		}
		content, size, err := blobs.OpenSized(ctx, d, stored.Size, blobs.Open)
		if errors.Is(err, oci.ErrBlobUnknown) {
			err = oci.ErrManifestBlobUnknown.Because("no node holds the manifest %s: push it again", d)
		}
		return content, size, err
	})
}
