package cost

import (
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// Limits that keep a record within one setting.
const (
	maxImages       = 64
	maxPendingBlobs = 128
	maxArrivedBlobs = 256
	maxStoppedBlobs = 32
	maxWholeLayers  = 3 // of one image
	maxRecorders    = 8
)

// unknownResult stands for the delta result of a download that ended just before a crash.
const unknownResult = "other"

// record is the stored state of a site's Recorders. While two nodes poll, each counts a part of an update, or even of a
// blob, and their changes arrive in any order.
type record struct {
	sitelist.Cost
	// FinishedList is the hash of the list with which the last update ended. A part that arrives later for that list joins
	// the update.
	FinishedList string `json:"finishedList,omitempty"`
	// Arrived has the ReferrerID of the last blobs whose size is in the sums, so that a further part adds only its bytes.
	Arrived []string `json:"arrived,omitempty"`
	// Pending has the blobs that are not known to have arrived. Their bytes are in the sums already.
	Pending map[digest.Digest]pendingBlob `json:"pending,omitempty"`
	// Stopped has the parts of Cost.StoppedBytes, which a resumed download takes back.
	Stopped map[digest.Digest]int64 `json:"stopped,omitempty"`
	// Applied has, for the last few Recorders, how many of their changes the record contains.
	Applied map[string]int `json:"applied,omitempty"`
}

// pendingBlob is a blob that is downloaded for an image.
type pendingBlob struct {
	transfer
	Image     sitelist.Image `json:"image"`          // only with its name and digest
	List      string         `json:"list,omitempty"` // hash of the list that names the image
	Size      int64          `json:"size"`
	IsChunked bool           `json:"chunked,omitempty"`
}

// addTransfer counts a part of the download of the blob d. A blob of several images counts for the first.
func (r *record) addTransfer(d digest.Digest, part pendingBlob, now time.Time) {
	if earlier, isPending := r.Pending[d]; isPending {
		part.Image = earlier.Image
	} else if part.Bytes == 0 {
		return
	}
	entry := r.findOrAddImage(part)
	entry.Bytes += part.Bytes
	if !entry.IsEarlier && part.Bytes > 0 {
		r.Bytes += part.Bytes
		r.Updated = now
		r.IsUnfinished = r.IsUnfinished || !r.isLate(part)
	}
	if slices.Contains(r.Arrived, sitelist.ReferrerID(d)) {
		return
	}
	part.transfer = r.Pending[d].add(part.transfer)
	r.Pending = putWithinLimit(r.Pending, d, part, maxPendingBlobs)
}

// isLate reports whether part belongs to the update that has ended last.
func (r *record) isLate(part pendingBlob) bool {
	return r.FinishedList != "" && part.List == r.FinishedList
}

// putWithinLimit sets a key of m, which may be nil, and removes any other if there are too many.
func putWithinLimit[K comparable, V any](m map[K]V, key K, value V, limit int) map[K]V {
	if m == nil {
		m = map[K]V{}
	}
	m[key] = value
	for other := range m {
		if len(m) > limit && other != key {
			delete(m, other)
		}
	}
	return m
}

// finishUpdate ends the update with the list of this hash. A blob stays pending although it has arrived if its copy was
// interrupted at the very end.
func (r *record) finishUpdate(list string) {
	for _, d := range slices.Sorted(maps.Keys(r.Pending)) {
		if blob := r.Pending[d]; blob.Bytes >= blob.Size || isDelta(blob.Result) {
			r.finishBlob(d)
		} else if !r.findOrAddImage(blob).IsEarlier {
			r.StoppedBytes += blob.Bytes
			r.Stopped = putWithinLimit(r.Stopped, d, r.Stopped[d]+blob.Bytes, maxStoppedBlobs)
		}
	}
	r.Pending = nil
	r.IsUnfinished = false
	r.FinishedList = list
}

// finishBlob counts the size of the blob d if it is pending, and names it if it came whole.
func (r *record) finishBlob(d digest.Digest) {
	blob, isPending := r.Pending[d]
	if !isPending {
		return
	}
	delete(r.Pending, d)
	r.StoppedBytes -= r.Stopped[d]
	delete(r.Stopped, d)
	reason := FindWholeReason(blob.Size, blob.Bytes, blob.Result)
	layer := sitelist.WholeLayer{Digest: d, Size: blob.Size, Bytes: blob.Bytes, Reason: reason, IsChunked: blob.IsChunked}
	entry := r.findOrAddImage(blob)
	r.Arrived = append(r.Arrived, sitelist.ReferrerID(d))
	r.Arrived = r.Arrived[max(0, len(r.Arrived)-maxArrivedBlobs):]
	isWhole := reason != ""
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
	if isWhole && !isDelta(blob.Result) {
		if r.WholeBytes == nil {
			r.WholeBytes = map[string]int64{}
		}
		r.WholeBytes[layer.Reason] += layer.Bytes
	}
}

// findOrAddImage returns the sums of the image of blob. Only a new image of a new list begins a new update, so that a
// signature which follows its image, or the repair of a lost blob, does not hide what the release has cost.
func (r *record) findOrAddImage(blob pendingBlob) *sitelist.ImageCost {
	image := blob.Image
	id := sitelist.ReferrerID(image.Digest)
	if i := slices.IndexFunc(r.Images, func(c sitelist.ImageCost) bool { return c.Repo == image.Repo && c.ID == id }); i >= 0 {
		return &r.Images[i]
	}
	if !r.IsUnfinished && !r.isLate(blob) {
		r.Cost = sitelist.Cost{IsUnfinished: true, Images: r.Images}
		r.Arrived = nil
		r.Stopped = nil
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
