package oci

import (
	"cmp"
	"errors"
	"iter"
	"slices"

	"github.com/opencontainers/go-digest"
)

// maxCheckedBlobs limits the blob descriptors that Check keeps in memory for one image.
const maxCheckedBlobs = 250_000

// BlobLookup decides what counts as having a blob: a link, a live copy or a copy in a zone. It returns
// nil if b is present, ErrBlobUnknown if b is absent, and any other error if it cannot tell.
type BlobLookup func(b Descriptor) error

// PartKind is the role of a part in its image.
type PartKind int

// The values of PartKind.
const (
	PartManifest     PartKind = iota // the root, or an entry of an index
	PartConfig                       // the config of an image
	PartLayer                        // a layer that the repository must have
	PartCacheBlob                    // a blob that an index lists, as in a build cache
	PartForeignLayer                 // a non-distributable layer, which clients can also get from its URLs
)

// PartState says whether a part can be pulled.
type PartState int

// The values of PartState.
const (
	PartUnknown PartState = iota // the loader or the lookup has failed
	PartAbsent
	PartPresent
)

// Part is a manifest or a blob of an image.
type Part struct {
	Descriptor // as its parent lists it; the root has only a digest
	Kind       PartKind
	State      PartState
	Blobs      []Descriptor // of a present manifest; see Visit.Blobs
}

// IsAttestation reports whether the part is an entry of an index that describes an image, and that no
// platform needs.
func (p Part) IsAttestation() bool { return p.Platform != nil && p.Platform.OS == "unknown" }

// Completeness is the result of Check.
type Completeness struct {
	// Parts lists each selected part once: the manifests in the order of Walk, each followed by its new
	// blobs. It is empty if the root is an index that has none of the selected platforms.
	Parts []Part
	// HasOtherPlatforms is set if the filter has excluded an image.
	HasOtherPlatforms bool

	blobAt map[digest.Digest]int // index in Parts
	err    error
}

// Check finds out which parts of an image are present. visits comes from Walk. Every statement that an
// image is complete, broken or fit for a tag derives from its result.
//
// Check goes on after an error, and returns the first one with all that it has found. An absent part is
// an error only if it is the root.
func Check(visits iter.Seq2[Visit, error], lookup BlobLookup) (Completeness, error) {
	c := Completeness{blobAt: map[digest.Digest]int{}}
	blobs := 0
	for v, err := range visits {
		blobs += len(v.Blobs) + len(v.Manifest.Optional)
		if blobs > maxCheckedBlobs {
			c.err = cmp.Or(c.err, error(ErrUnsupported.Because("the images of the index have more than %d layers", maxCheckedBlobs)))
			break
		}
		c.err = cmp.Or(c.err, err)
		switch {
		case v.State == VisitOtherPlatform:
			c.HasOtherPlatforms = true
		case v.State == VisitLoaded:
			c.addManifest(v, lookup)
		case err != nil && !IsManifestUnknown(err):
			c.Parts = append(c.Parts, Part{Descriptor: v.Descriptor, State: PartUnknown})
		case err == nil && v.MediaType == "" && lookup(v.Descriptor) == nil: // an entry without a media type may be a blob
			c.addBlob(v.Descriptor, PartCacheBlob, lookup)
		default:
			c.Parts = append(c.Parts, Part{Descriptor: v.Descriptor, State: PartAbsent})
		}
	}
	return c, c.err
}

func (c *Completeness) addManifest(v Visit, lookup BlobLookup) {
	c.Parts = append(c.Parts, Part{Descriptor: v.Descriptor, State: PartPresent, Blobs: v.Blobs})
	for i, b := range v.Blobs {
		switch {
		case i >= len(v.Manifest.Blobs):
			c.addBlob(b, PartCacheBlob, lookup)
		case i == 0:
			c.addBlob(b, PartConfig, lookup)
		default:
			c.addBlob(b, PartLayer, lookup)
		}
	}
	for _, b := range v.Manifest.Optional {
		c.addBlob(b, PartForeignLayer, lookup)
	}
}

// addBlob looks b up, unless it is listed. A blob with several roles keeps the one that requires it most.
func (c *Completeness) addBlob(b Descriptor, kind PartKind, lookup BlobLookup) {
	if i, isListed := c.blobAt[b.Digest]; isListed {
		c.Parts[i].Kind = min(c.Parts[i].Kind, kind)
		return
	}
	part := Part{Descriptor: b, Kind: kind}
	switch err := lookup(b); {
	case err == nil:
		part.State = PartPresent
	case errors.Is(err, ErrBlobUnknown):
		part.State = PartAbsent
	default:
		c.err = cmp.Or(c.err, err)
	}
	c.blobAt[b.Digest], c.Parts = len(c.Parts), append(c.Parts, part)
}

// IsComplete reports whether the image can be pulled for every selected platform.
func (c Completeness) IsComplete() bool {
	return c.err == nil && len(c.Parts) > 0 && len(c.MissingImages()) == 0 && len(c.MissingBlobs()) == 0
}

// Present returns the digests of the present parts of these kinds.
func (c Completeness) Present(kinds ...PartKind) (digests []digest.Digest) {
	for _, p := range c.Parts {
		if p.State == PartPresent && slices.Contains(kinds, p.Kind) {
			digests = append(digests, p.Digest)
		}
	}
	return digests
}

// Missing returns the parts of these kinds that are absent or unknown.
func (c Completeness) Missing(kinds ...PartKind) (missing []Descriptor) {
	for _, p := range c.Parts {
		if p.State != PartPresent && slices.Contains(kinds, p.Kind) {
			missing = append(missing, p.Descriptor)
		}
	}
	return missing
}

// MissingBlobs returns the missing blobs that a pull of the present manifests needs.
func (c Completeness) MissingBlobs() []Descriptor {
	return c.Missing(PartConfig, PartLayer, PartCacheBlob)
}

// MissingBlobsOf is MissingBlobs for one manifest of the image.
func (c Completeness) MissingBlobsOf(manifest Part) []Descriptor {
	return slices.DeleteFunc(slices.Clone(manifest.Blobs), func(b Descriptor) bool { return c.Parts[c.blobAt[b.Digest]].State == PartPresent })
}

// MissingImages returns the missing manifests, except attestations.
func (c Completeness) MissingImages() []Descriptor {
	return slices.DeleteFunc(c.Missing(PartManifest), func(d Descriptor) bool { return Part{Descriptor: d}.IsAttestation() })
}

// Images returns the present manifests that have blobs of their own.
func (c Completeness) Images() (images []Part) {
	for _, p := range c.Parts {
		if len(p.Blobs) > 0 {
			images = append(images, p)
		}
	}
	return images
}
