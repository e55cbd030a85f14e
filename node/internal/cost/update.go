package cost

import (
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// Limits that keep a record within one setting.
const (
	maxImages       = 64
	maxPendingBlobs = 256
	maxWholeLayers  = 3 // of one image
)

// record is the stored state of a Recorder.
type record struct {
	sitelist.Cost
	// Pending has the blobs of which only a part has arrived. Their bytes are in the sums already.
	Pending map[digest.Digest]transfer `json:"pending,omitempty"`
}

// addTransfer counts a part of the download of the blob d for an image.
func (r *record) addTransfer(image sitelist.Image, d digest.Digest, part transfer, now time.Time) {
	if _, isPending := r.Pending[d]; part.Bytes == 0 && !isPending {
		return
	}
	entry := r.findOrAddImage(image)
	entry.Bytes += part.Bytes
	if !entry.IsEarlier && part.Bytes > 0 {
		r.Bytes += part.Bytes
		r.Updated = now
		r.IsUnfinished = true
	}
	if r.Pending == nil {
		r.Pending = map[digest.Digest]transfer{}
	}
	r.Pending[d] = r.Pending[d].add(part)
	for other := range r.Pending {
		if len(r.Pending) > maxPendingBlobs && other != d {
			delete(r.Pending, other)
		}
	}
}

// finishBlob counts the size of a pending blob that has arrived, and names it if it came whole.
func (r *record) finishBlob(image sitelist.Image, layer sitelist.WholeLayer) {
	delete(r.Pending, layer.Digest)
	entry := r.findOrAddImage(image)
	isWhole := IsWholeLayer(layer.Size, layer.Reason)
	entry.Size += layer.Size
	if isWhole {
		i := slices.IndexFunc(entry.Whole, func(other sitelist.WholeLayer) bool { return other.Bytes < layer.Bytes })
		if i < 0 {
			i = len(entry.Whole)
		}
		entry.Whole = slices.Insert(entry.Whole, i, layer)
		entry.Whole = entry.Whole[:min(len(entry.Whole), maxWholeLayers)]
	}
	if entry.IsEarlier {
		return
	}
	r.Size += layer.Size
	if isWhole {
		if r.WholeBytes == nil {
			r.WholeBytes = map[string]int64{}
		}
		r.WholeBytes[layer.Reason] += layer.Bytes
	}
}

// findOrAddImage returns the sums of an image. Only a new image begins a new update, so that a signature which follows
// its image, or the repair of a lost blob, does not hide what the release has cost.
func (r *record) findOrAddImage(image sitelist.Image) *sitelist.ImageCost {
	id := sitelist.ReferrerID(image.Digest)
	if i := slices.IndexFunc(r.Images, func(c sitelist.ImageCost) bool { return c.Repo == image.Repo && c.ID == id }); i >= 0 {
		return &r.Images[i]
	}
	if !r.IsUnfinished {
		r.Cost = sitelist.Cost{IsUnfinished: true, Images: r.Images}
		for i := range r.Images {
			r.Images[i].IsEarlier = true
		}
	}
	r.Images = slices.DeleteFunc(r.Images, func(c sitelist.ImageCost) bool { return c.IsEarlier && c.Repo == image.Repo })
	if len(r.Images) >= maxImages {
		r.dropLeastImportantImage()
	}
	r.Images = slices.Insert(r.Images, 0, sitelist.ImageCost{Name: image.Name(), ID: id})
	return &r.Images[0]
}

// dropLeastImportantImage removes the oldest image of an earlier update, or else the cheapest of this one.
func (r *record) dropLeastImportantImage() {
	least := len(r.Images) - 1
	for i, image := range r.Images {
		if !r.Images[least].IsEarlier && image.Bytes < r.Images[least].Bytes {
			least = i
		}
	}
	r.Images = slices.Delete(r.Images, least, least+1)
}
