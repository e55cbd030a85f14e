package deltas

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// MaxBases limits the delta bases in one request.
	// Each one lengthens the request's headers, and the sender may have to read it.
	MaxBases = 16
	// maxRelatives is how many layers of earlier versions the search considers. A zone may be many
	// versions behind.
	maxRelatives = 256
	// An offer begins with up to LeadingBases layers of earlier versions, and then has up to
	// nearbyBases other layers of the image, so that neither kind crowds out the other.
	LeadingBases = 4
	nearbyBases  = 4
	// lastResortBases is how many places earlier versions leave to other repositories and to layers of a similar size. What
	// the metadata takes for an earlier version may have nothing in common with the blob.
	lastResortBases = 3
	// bytesPerBase limits the offer for a small blob, because each base adds about 150 bytes of headers.
	bytesPerBase = 16 << 10
)

// Relatives finds layers that are probably earlier versions of another layer. metadata.Catalog implements it.
type Relatives interface {
	// Relatives returns up to n probable earlier versions of d, most likely first. repo is the
	// repository of the push or pull, or "" if that is unknown.
	Relatives(d digest.Digest, repo string, n int) ([]digest.Digest, error)
	// DeltaBases also finds bases that are not earlier versions.
	DeltaBases(d digest.Digest, repo string, n int) (Candidates, error)
}

// Candidates holds the layers from which a delta may start, each list with the most promising
// first. Package state declares an identical type, so that neither imports the other.
type Candidates = struct {
	Size    int64           // size of the target layer or configuration; 0 if unknown
	Earlier []digest.Digest // layers of earlier versions of its image
	Nearby  []digest.Digest // other layers of its image, and layers of its repository without a manifest
	Foreign []digest.Digest // layers of images in other repositories that share a layer with its image
}

// Base is a layer that a delta can start from, with a node of this zone that holds it.
type Base struct {
	Digest digest.Digest
	node   string
}

// FindCandidates asks the metadata for layers that may resemble d.
func (s *Service) FindCandidates(d digest.Digest, repo string) Candidates {
	c, err := s.relatives.DeltaBases(d, repo, maxRelatives)
	if err != nil {
		s.self.Log.Debug("no earlier versions of a layer", "digest", d, "error", err)
	}
	return c
}

// baseHolder is the receiver of a delta, as the search for bases sees it.
type baseHolder interface {
	// listLayers returns layers that the receiver probably has, newest first, whatever the metadata says of them.
	listLayers(ctx context.Context) []recentLayer
	// locate returns those of ds that can be bases for the receiver.
	locate(ctx context.Context, ds []digest.Digest) []Base
}

// searchBases returns the layers of holder that may resemble d, most promising first. It is the search of zones, sites,
// mirrors and bundles. A wrong guess only costs time, because the sender compares contents.
func searchBases(ctx context.Context, d digest.Digest, c Candidates, holder baseHolder) []Base {
	others := chooseLastResort(holder.listLayers(ctx), d, c)
	held := holder.locate(ctx, slices.Concat(c.Earlier, c.Nearby, c.Foreign, others.similar, others.newest))
	return rankBases(d, c, others, held)
}

// lastResort holds layers that only their size or their age suggests as bases.
type lastResort struct {
	similar []digest.Digest // closest in size first, so that receivers with the same layers make the same offer
	newest  []digest.Digest
}

// chooseLastResort returns up to maxRecentLayers of layers in each order. It leaves out d and the rest of its image.
func chooseLastResort(layers []recentLayer, d digest.Digest, c Candidates) (chosen lastResort) {
	takeFirst := func() (ds []digest.Digest) {
		for i := 0; i < len(layers) && len(ds) < maxRecentLayers; i++ {
			if l := layers[i].Digest; l != d && !slices.Contains(ds, l) && !slices.Contains(c.Nearby, l) {
				ds = append(ds, l)
			}
		}
		return ds
	}
	chosen.newest = takeFirst()
	if c.Size > 0 {
		ratio := func(l recentLayer) float64 { return float64(max(l.Size, c.Size)) / float64(min(l.Size, c.Size)) }
		slices.SortFunc(layers, func(a, b recentLayer) int {
			return cmp.Or(cmp.Compare(ratio(a), ratio(b)), cmp.Compare(a.Digest, b.Digest))
		})
	}
	chosen.similar = takeFirst()
	return chosen
}

// zoneHolder is this zone as the receiver of a delta.
type zoneHolder struct{ *Service }

func (z zoneHolder) listLayers(ctx context.Context) []recentLayer {
	return z.recentLayersInZone(ctx)
}

func (z zoneHolder) locate(ctx context.Context, ds []digest.Digest) []Base {
	return z.LocateInZone(ctx, ds)
}

// FindBasesInZone returns the bases for d that this zone holds, most promising first. A blob that is known to be too small
// for a delta gets none, because the search delays its first byte.
//
// sender is the node that will be asked for d, or "". It is contacted while this zone's other nodes answer.
func (s *Service) FindBasesInZone(ctx context.Context, d digest.Digest, c Candidates, sender string) []Base {
	if c.Size > 0 && c.Size < MinBlobSize {
		return nil
	}
	if sender != "" && sender != peers.UpstreamID && len(s.peers.ZonePeers()) > 0 {
		s.peers.ConnectAhead(ctx, sender)
	}
	return searchBases(ctx, d, c, zoneHolder{s})
}

// inventoryHolder is a receiver without a link, which has listed its blobs. A base must also be in this mesh.
type inventoryHolder struct {
	*Service
	has map[digest.Digest]bool
}

// listLayers begins with this zone's recent layers, because the metadata has no size for one that is only cached.
func (h inventoryHolder) listLayers(ctx context.Context) []recentLayer {
	layers := slices.DeleteFunc(h.recentLayersInZone(ctx), func(l recentLayer) bool { return !h.has[l.Digest] })
	ds := slices.Sorted(maps.Keys(h.has))
	for i, size := range h.transport.LookUpSizes(ds) {
		if size >= MinBlobSize {
			layers = append(layers, recentLayer{Digest: ds[i], Size: size})
		}
	}
	return layers
}

func (h inventoryHolder) locate(ctx context.Context, ds []digest.Digest) (shared []Base) {
	isChecked := map[digest.Digest]bool{}
	for _, d := range ds {
		if h.has[d] && !isChecked[d] && (h.isInZoneBucket(ctx, d) || h.transport.HasLiveCopy(ctx, d)) {
			shared = append(shared, Base{Digest: d})
		}
		isChecked[d] = true
	}
	return shared
}

// findSharedBases returns the bases for a blob of repo that both the receiver and this mesh have, most promising first.
func (s *Service) findSharedBases(ctx context.Context, repo string, blob oci.Descriptor, receiverHas map[digest.Digest]bool) []digest.Digest {
	c := s.FindCandidates(blob.Digest, repo)
	c.Size = blob.Size
	return ListDigests(searchBases(ctx, blob.Digest, c, inventoryHolder{s, receiverHas}))
}

// ListDigests returns the digests of bases, in their order.
func ListDigests(bases []Base) (ds []digest.Digest) {
	for _, from := range bases {
		ds = append(ds, from.Digest)
	}
	return ds
}

// FindEarlierInZone returns the probable earlier versions of d that this zone holds.
func (s *Service) FindEarlierInZone(ctx context.Context, d digest.Digest, repo string) []Base {
	earlier, err := s.relatives.Relatives(d, repo, maxRelatives)
	if err != nil {
		return nil
	}
	return s.LocateInZone(ctx, earlier)
}

// rankBases returns the most promising of the layers in held, best first. It leaves one of MaxBases for the empty base.
func rankBases(d digest.Digest, c Candidates, others lastResort, held []Base) []Base {
	limit := MaxBases - 1
	if c.Size > 0 {
		limit = int(min(int64(limit), LeadingBases+c.Size/bytesPerBase))
	}
	var offer []Base
	add := func(ds []digest.Digest, most int) {
		for _, base := range ds {
			isBase := func(from Base) bool { return from.Digest == base }
			if i := slices.IndexFunc(held, isBase); i >= 0 && most > 0 && len(offer) < limit && base != d &&
				!slices.ContainsFunc(offer, isBase) {
				offer = append(offer, held[i])
				most--
			}
		}
	}
	usual := limit - lastResortBases
	add(c.Earlier, min(LeadingBases, usual))
	hasEarlier := len(offer) > 0
	add(c.Nearby, min(nearbyBases, usual-len(offer)))
	if hasEarlier {
		add(c.Earlier, usual-len(offer))
		add(c.Foreign, 1)
		add(others.similar, lastResortBases-1)
		add(c.Earlier, limit)
		add(c.Nearby, limit)
		add(others.similar, lastResortBases-1) // each further guess makes it less likely that receivers share a delta
		return offer
	}
	for range limit { // in turns, so that no kind crowds out the others
		add(c.Foreign, 1)
		add(others.similar, 1)
		add(others.newest, 1)
		add(c.Nearby, 1)
	}
	return offer
}

// LocateInZone returns the blobs in ds that this node or a live node of its zone holds durably, each with a
// holder, in the order of ds. If all are stored locally, it asks no other node.
func (s *Service) LocateInZone(ctx context.Context, ds []digest.Digest) []Base {
	holder := make([]string, len(ds))
	for i, d := range ds {
		if d == oci.EmptyDeltaBase || s.local.Has(d) {
			holder[i] = s.self.ID
		}
	}
	if slices.Contains(holder, "") {
		answers, _ := peer.Gather(ctx, s.peers.ZonePeers(), nil, peers.ProbeTimeout, func(ctx context.Context, n ring.Node) ([]bool, error) {
			return s.peers.RequestHoldings(ctx, n.ID, ds)
		})
		for _, a := range answers {
			for i, isHeld := range a.Value {
				if isHeld && holder[i] == "" {
					holder[i] = a.Member.ID
				}
			}
		}
	}
	var all []Base
	for i, d := range ds {
		if holder[i] != "" {
			all = append(all, Base{d, holder[i]})
		}
	}
	return all
}

// openBase opens a durable copy of a base. It never follows a growing copy, so a download that needs
// a base cannot wait for another download.
func (s *Service) openBase(ctx context.Context, from Base) (io.ReadCloser, error) {
	return s.openBasePrefix(ctx, from, 0)
}

// openBasePrefix is openBase for a caller that reads only up to the offset end. An end of 0 means all bytes.
func (s *Service) openBasePrefix(ctx context.Context, from Base, end int64) (io.ReadCloser, error) {
	if from.isEmpty() {
		return io.NopCloser(strings.NewReader(emptyBaseContent)), nil
	}
	if from.node == s.self.ID {
		f, _, err := s.local.Open(ctx, from.Digest)
		return f, err
	}
	return s.transport.OpenCopy(ctx, from.node, from.Digest, end)
}
