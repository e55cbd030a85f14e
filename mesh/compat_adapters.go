package mesh

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// The released interfaces Local, Outside, Names, Pins and Relatives cannot gain methods. NewBlobs looks for the later
// methods once, and these adapters stand in for those that an implementation lacks.

// capabilities records what no adapter can stand in for.
type capabilities struct {
	upstreams      bool                   // BlobsConfig.Outside is set
	basicJobs      *basicJobs             // its adapter; nil if it is a jobRunner
	sparseCopies   bool                   // BlobsConfig.Local is a sparseStore
	wideBaseSearch bool                   // BlobsConfig.Relatives also finds bases that are not earlier versions
	lister         reconcile.DigestLister // BlobsConfig.Local, or nil
	derived        deltas.DerivedStore    // BlobsConfig.Local, or nil
	evictor        evictingStore          // BlobsConfig.Local, or nil
}

func detectCapabilities(cfg BlobsConfig) capabilities {
	has := capabilities{upstreams: cfg.Outside != nil}
	if _, runsJobs := cfg.Outside.(jobRunner); !runsJobs {
		has.basicJobs = newBasicJobs(cfg.Outside)
	}
	_, has.sparseCopies = cfg.Local.(sparseStore)
	_, has.wideBaseSearch = cfg.Relatives.(deltas.Index)
	has.lister, _ = cfg.Local.(reconcile.DigestLister)
	has.evictor, _ = cfg.Local.(evictingStore)
	has.derived, _ = cfg.Local.(deltas.DerivedStore)
	return has
}

// resolve returns dependency if it implements the interface T, and otherwise fallback.
func resolve[T any](dependency any, fallback T) T {
	if own, ok := dependency.(T); ok {
		return own
	}
	return fallback
}

func completeStore(l Local) store {
	basic := basicStore{l}
	return struct {
		Local
		downloader
		sparseStore
		stagingStore
		fingerprintStore
		uploadMover
		spillingStore
		blobVerifier
		roomMeter
		readProber
		deltas.JournalStore
		reconcile.UseClock
	}{
		l,
		resolve[downloader](l, basic),
		resolve[sparseStore](l, basic),
		resolve[stagingStore](l, basic),
		resolve[fingerprintStore](l, basic),
		resolve[uploadMover](l, basic),
		resolve[spillingStore](l, basic),
		resolve[blobVerifier](l, basic),
		resolve[roomMeter](l, basic),
		resolve[readProber](l, basic),
		resolve[deltas.JournalStore](l, basic),
		resolve[reconcile.UseClock](l, basic),
	}
}

// basicStore adapts a Local that has no further methods. Its downloads use only Sender.Next.
type basicStore struct{ Local }

var errBasicStore = oci.ErrUnsupported.Because("this node's blob store lacks the operation")

func (s basicStore) FillFrom(ctx context.Context, d digest.Digest, from Sender) (io.ReadSeekCloser, int64, error) {
	return s.Fill(ctx, d, from.Next)
}

func (s basicStore) ObtainFrom(ctx context.Context, d digest.Digest, from Sender) error {
	return s.Obtain(ctx, d, from.Next)
}

// Backdate marks d as used now, which is the earliest time that a Local can set.
func (s basicStore) Backdate(d digest.Digest, _ time.Duration) (time.Time, bool) {
	s.Touch(d)
	return time.Time{}, false
}

// Room is all or nothing for a Local, which tells only whether it is full.
func (s basicStore) Room() (int64, error) { return 1 << 60, s.Full() }

func (s basicStore) CanRead(d digest.Digest) bool                        { return s.Has(d) }
func (basicStore) Now() time.Time                                        { return time.Now() }
func (basicStore) Fits(int64) bool                                       { return true }
func (basicStore) SparseCopy(digest.Digest) (download.SparseCopy, error) { return nil, errBasicStore }
func (basicStore) Journal(digest.Digest) (deltas.Journal, error)         { return nil, errBasicStore }
func (basicStore) Check(context.Context, digest.Digest) error            { return errBasicStore }
func (basicStore) Fingerprint(io.ReaderAt) (uint64, error)               { return 0, errBasicStore }
func (basicStore) MoveUpload(oci.Upload, string) (string, error)         { return "", errBasicStore }
func (basicStore) SpareRoom() (spare, total int64, err error)            { return 0, 0, errBasicStore }

func (basicStore) Stage(context.Context, digest.Algorithm) (stagedBlob, error) {
	return nil, errBasicStore
}

func (basicStore) FindByFingerprint(context.Context, uint64) (found []digest.Digest, isComplete bool) {
	return nil, false
}

func (basicStore) SpillUpload(context.Context, oci.Upload, int64, func(io.Reader) (string, error)) (io.ReadCloser, string, error) {
	return nil, "", errBasicStore
}

func completeNames(n Names) reconcile.Catalog {
	if n == nil {
		return nil
	}
	basic := basicNames{}
	return struct {
		Names
		reconcile.SizeReader
		reconcile.UnappliedLog
	}{
		n,
		resolve[reconcile.SizeReader](n, basic),
		resolve[reconcile.UnappliedLog](n, basic),
	}
}

// basicNames stands in for metadata whose Wanted has the sizes, and whose reads show its whole log.
type basicNames struct{}

func (basicNames) Sizes([]digest.Digest) ([]int64, error)          { return nil, nil }
func (basicNames) UnappliedBlobs() (map[digest.Digest]bool, error) { return nil, nil }

func completePins(p Pins) PinCopies {
	if p == nil {
		return nil
	}
	return resolve[PinCopies](p, singleCopyPins{p})
}

// singleCopyPins adapts a Pins whose pins all ask for one copy.
type singleCopyPins struct{ Pins }

func (p singleCopyPins) PinnedCopies(ds []digest.Digest) ([]int, error) {
	pinned, err := p.Pinned(ds)
	copies := make([]int, len(pinned))
	for i, isPinned := range pinned {
		if isPinned {
			copies[i] = 1
		}
	}
	return copies, err
}

func completeRelatives(r Relatives) deltas.Index {
	if r == nil {
		return nil
	}
	return resolve[deltas.Index](r, earlierVersions(r.Relatives))
}

// earlierVersions adapts a Relatives that finds no other bases.
type earlierVersions func(d digest.Digest, repo string, n int) ([]digest.Digest, error)

func (find earlierVersions) Relatives(d digest.Digest, repo string, n int) ([]digest.Digest, error) {
	return find(d, repo, n)
}

func (find earlierVersions) DeltaBases(d digest.Digest, repo string, n int) (deltas.Candidates, error) {
	earlier, err := find(d, repo, n)
	return deltas.Candidates{Earlier: earlier}, err
}
