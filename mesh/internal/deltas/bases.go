package deltas

import (
	"context"
	"io"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// MaxBases limits the delta bases in one request.
	MaxBases = 16
	// maxRelatives is how many layers of earlier versions the search considers. A zone may be many
	// versions behind.
	maxRelatives = 256
	// An offer begins with up to LeadingBases layers of earlier versions, and then has up to
	// nearbyBases other layers of the image, so that neither kind crowds out the other.
	LeadingBases = 4
	nearbyBases  = 4
)

// Relatives finds layers that are probably earlier versions of another layer.
type Relatives interface {
	// Relatives returns up to n probable earlier versions of d, most likely first. repo is the
	// repository of the push or pull, or "" if that is unknown.
	Relatives(d digest.Digest, repo string, n int) ([]digest.Digest, error)
}

// Candidates holds the layers from which a delta may start, each list with the most promising
// first. Package state declares an identical type, so that neither imports the other.
type Candidates = struct {
	Size    int64           // size of the target layer or configuration; 0 if unknown
	Earlier []digest.Digest // layers of earlier versions of its image
	Nearby  []digest.Digest // other layers of its image, and layers of its repository without a manifest
	Foreign []digest.Digest // layers of images in other repositories that share a layer with its image
}

// Index is a Relatives that also finds bases which are not earlier versions. metadata.Catalog
// implements it.
type Index interface {
	Relatives
	DeltaBases(d digest.Digest, repo string, n int) (Candidates, error)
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

// FindBasesInZone returns up to MaxBases of the candidates for d that this zone holds, most promising
// first. If the zone holds no earlier version of the image, it also considers layers of other repositories
// and recently fetched layers. A wrong guess only costs time, because the sender compares contents. A blob
// that is known to be too small for a delta gets no bases, because the search delays its first byte.
//
// sender is the node that will be asked for d, or "". It is contacted while this zone's other nodes answer.
func (s *Service) FindBasesInZone(ctx context.Context, d digest.Digest, c Candidates, sender string) []Base {
	if c.Size > 0 && c.Size < MinBlobSize {
		return nil
	}
	if sender != "" && sender != peers.UpstreamID && len(s.peers.ZonePeers()) > 0 {
		s.peers.ConnectAhead(ctx, sender)
	}
	held := s.LocateInZone(ctx, slices.Concat(c.Earlier, c.Nearby))
	hasEarlier := slices.ContainsFunc(held, func(from Base) bool { return from.Digest != d && slices.Contains(c.Earlier, from.Digest) })
	var recent []digest.Digest
	if s.offersRecentLayers && !hasEarlier {
		recent = s.recentLayersInZone(ctx, c.Size)
		held = append(held, s.LocateInZone(ctx, slices.Concat(c.Foreign, recent))...)
	}
	return rankBases(d, c, recent, held)
}

// FindEarlierInZone returns the probable earlier versions of d that this zone holds.
func (s *Service) FindEarlierInZone(ctx context.Context, d digest.Digest, repo string) []Base {
	earlier, err := s.relatives.Relatives(d, repo, maxRelatives)
	if err != nil {
		return nil
	}
	return s.LocateInZone(ctx, earlier)
}

// rankBases returns up to MaxBases of the layers in held, with the most promising for d first.
func rankBases(d digest.Digest, c Candidates, recent []digest.Digest, held []Base) []Base {
	var offer []Base
	add := func(ds []digest.Digest, most int) {
		for _, base := range ds {
			isBase := func(from Base) bool { return from.Digest == base }
			if i := slices.IndexFunc(held, isBase); i >= 0 && most > 0 && len(offer) < MaxBases && base != d &&
				!slices.ContainsFunc(offer, isBase) {
				offer = append(offer, held[i])
				most--
			}
		}
	}
	add(c.Earlier, LeadingBases)
	hasEarlier := len(offer) > 0
	add(c.Nearby, nearbyBases)
	add(c.Earlier, MaxBases)
	if !hasEarlier {
		add(c.Foreign, LeadingBases)
		add(recent, LeadingBases)
		add(c.Nearby, nearbyBases)
		add(c.Foreign, LeadingBases)
		add(recent, MaxBases)
	}
	add(c.Nearby, MaxBases)
	return offer
}

// LocateInZone returns the blobs in ds that this node or a live node of its zone holds durably, each with a
// holder, in the order of ds. If all are stored locally, it asks no other node.
func (s *Service) LocateInZone(ctx context.Context, ds []digest.Digest) []Base {
	holder := make([]string, len(ds))
	for i, d := range ds {
		if s.local.Has(d) {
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
	if from.node == s.self.ID {
		f, _, err := s.local.Open(ctx, from.Digest)
		return f, err
	}
	return s.transport.OpenCopy(ctx, from.node, from.Digest, end)
}
