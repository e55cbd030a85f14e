package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/delta"
	"github.com/flotilla-registry/flotilla/mesh/recode"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// maxBases is how many layers a request names from which a delta may begin.
	maxBases = 16
	// maxRelatives is how many layers are looked for in a zone that is many versions behind.
	maxRelatives = 256
	// minSimilarityLead is by how many percent a base must be more like the blob than one that the
	// metadata calls likelier. Only the beginnings of their texts are compared.
	minSimilarityLead = 10
)

// Relatives says which blobs are probably earlier versions of others.
type Relatives interface {
	// Relatives returns at most n of them for d, likeliest first. repo is where d is being
	// pushed, "" where the metadata names it already.
	Relatives(d digest.Digest, repo string, n int) ([]digest.Digest, error)
}

// deltaBase is a blob from which a delta begins, and the node of this zone where it is.
type deltaBase struct {
	digest digest.Digest
	node   string
}

// findBasesInZone returns the layers in this zone that are probably earlier versions of d.
func (b *Blobs) findBasesInZone(ctx context.Context, d digest.Digest, repo string) []deltaBase {
	for _, n := range []int{maxBases, maxRelatives} {
		related, err := b.relatives.Relatives(d, repo, n)
		if err != nil {
			b.log.Debug("no earlier versions of a layer", "digest", d, "error", err)
		}
		if found := b.locateInZone(ctx, related); len(found) > 0 {
			return found[:min(len(found), maxBases)]
		}
	}
	return nil
}

// mostSimilarBase returns the base whose text is most like that of d, which is here. The metadata cannot
// tell while d is being pushed, or where an image's layers have changed places. When ctx ends,
// it is the best one so far.
func (b *Blobs) mostSimilarBase(ctx context.Context, d digest.Digest, bases []deltaBase) deltaBase {
	best := bases[0]
	if len(bases) == 1 {
		return best
	}
	own, bestShare := b.similaritySketch(ctx, deltaBase{d, b.id}), -minSimilarityLead
	for _, from := range bases {
		if bestShare+minSimilarityLead > 100 || ctx.Err() != nil {
			break
		}
		if share := own.Share(b.similaritySketch(ctx, from)); share >= bestShare+minSimilarityLead {
			best, bestShare = from, share
		}
	}
	return best
}

// similaritySketch returns that of a layer's text, as far as it can be read.
func (b *Blobs) similaritySketch(ctx context.Context, layer deltaBase) delta.Sketch {
	f, err := b.openBase(ctx, layer)
	if err != nil {
		return nil
	}
	defer f.Close()
	text, err := recode.Text(f)
	if err != nil {
		return nil
	}
	defer text.Close()
	s, _ := delta.NewSketch(text) // textOf finds out what is wrong with a base
	return s
}

// locateInZone returns those of ds that this node or a live one of its zone holds durably, in
// their order. Where all are here, no other node is asked.
func (b *Blobs) locateInZone(ctx context.Context, ds []digest.Digest) []deltaBase {
	holder := make([]string, len(ds))
	for i, d := range ds {
		if b.local.Has(d) {
			holder[i] = b.id
		}
	}
	if slices.Contains(holder, "") {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		var zone []ring.Node
		for _, n := range b.members.Ring().Nodes() {
			if n.Zone == b.zone && n.ID != b.id && !b.isUnresponsive(n.ID) {
				zone = append(zone, n)
			}
		}
		var mu sync.Mutex
		b.forEachLiveNode(zone, func(_ int, node string) {
			held, err := b.requestHoldings(ctx, node, ds, "")
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for i := range ds {
				if held[i] && holder[i] == "" {
					holder[i] = node
				}
			}
		})
	}
	var all []deltaBase
	for i, d := range ds {
		if holder[i] != "" {
			all = append(all, deltaBase{d, holder[i]})
		}
	}
	return all
}

// openBase opens a base. It comes from nobody's growing copy: so a download that needs
// it waits for no other one.
func (b *Blobs) openBase(ctx context.Context, from deltaBase) (io.ReadCloser, error) {
	if from.node == b.id {
		f, _, err := b.local.Open(ctx, from.digest)
		return f, err
	}
	body, _, err := b.requestBlob(ctx, http.MethodGet, blobRequest{node: from.node, digest: from.digest, durableOnly: true})
	if err != nil {
		return nil, err
	}
	return idleTimeoutReader{body, b.timeouts.Stall}, nil
}

// idleTimeoutReader is a body that ends when it is silent for long.
type idleTimeoutReader struct {
	io.ReadCloser
	timeout time.Duration
}

// Read implements io.Reader.
func (l idleTimeoutReader) Read(p []byte) (int, error) {
	silent := time.AfterFunc(l.timeout, func() { _ = l.Close() })
	defer silent.Stop()
	return l.ReadCloser.Read(p)
}

// maxExpansionRatio is how many times as long as a layer its text, or that of its base, may be.
const maxExpansionRatio = 20

// decompressAndVerifyBase writes the text of a base to a file. It is used only if the base was what its
// digest says: else its node hears of it.
func (b *Blobs) decompressAndVerifyBase(ctx context.Context, from deltaBase, maxSize int64) (Scratch, error) {
	f, err := b.openBase(ctx, from)
	if errors.Is(err, oci.ErrBlobUnknown) {
		return nil, noDeltaError{deltaNoBase, err} // any more
	}
	if err != nil {
		return nil, fmt.Errorf("open base: %w", err)
	}
	free := context.AfterFunc(ctx, func() { _ = f.Close() })
	defer func() {
		if free() {
			_ = f.Close()
		}
	}()
	sum := from.digest.Algorithm().Hash()
	raw := io.TeeReader(f, sum)
	file, err := b.decompressToScratch(ctx, raw, maxSize)
	switch {
	case errors.Is(err, oci.ErrSizeInvalid):
		return nil, noDeltaError{deltaNotWorthIt, err}
	case errors.Is(err, oci.ErrDiskFull) || err != nil && ctx.Err() != nil:
		return nil, err
	}
	_, drainErr := io.Copy(io.Discard, raw)
	digestMatches := digest.NewDigest(from.digest.Algorithm(), sum) == from.digest
	if err == nil && drainErr == nil && digestMatches {
		return file, nil
	}
	if file != nil {
		_ = file.Close()
	}
	if drainErr == nil && !digestMatches {
		b.reportDamagedBase(ctx, from)
		err = errors.New("the base is damaged")
	}
	return nil, errors.Join(err, drainErr)
}

func (b *Blobs) decompressToScratch(ctx context.Context, blob io.Reader, maxSize int64) (Scratch, error) {
	text, err := recode.Text(blob)
	if err != nil {
		return nil, err
	}
	defer text.Close()
	return b.scratch(ctx, text, maxSize)
}

// reportDamagedBase has a damaged base looked at where it is, if that is here, and else asked
// for elsewhere.
func (b *Blobs) reportDamagedBase(ctx context.Context, from deltaBase) {
	if from.node != b.id {
		b.markSuspect(from.node, from.digest, "it sent wrong bytes")
		return
	}
	if disk, ok := b.local.(blobVerifier); ok {
		b.tasks.start(ctx, func(ctx context.Context) { _ = disk.Check(ctx, from.digest) }) // the disk says what it found
	}
}

// blobVerifier is a Local that can read a blob again, and puts it aside where it is damaged.
type blobVerifier interface {
	Check(ctx context.Context, d digest.Digest) error
}
