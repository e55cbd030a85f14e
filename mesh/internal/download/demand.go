package download

import (
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// demand is the interest of one reader or caller in a blob that this node lacks. demandTable.mu guards its fields.
type demand struct {
	ranges   oci.RangeSet // nil for the whole blob
	priority schedule.Priority
	isReader bool   // it reads the bytes for a client or a peer, instead of waiting for a durable copy
	peer     string // the member that reads, if any
}

// blobDemands is all interest in one blob.
type blobDemands struct {
	list      []*demand
	importers []*Interest   // replaced at each change, because summaries share it
	fetcher   *rangeFetcher // nil unless a large download is running
	// hadClient is set once a client has read the blob, here or through a peer. Only such a download changes its
	// priority when clients come and go.
	hadClient bool
	// awaitedUntil stands in for a peer that waits for the blob, but cannot read yet.
	awaitedUntil time.Time
	clientLeftAt time.Time       // a read of present bytes may come and go between two plans
	peers        map[string]bool // the members that have read ranges, which may keep them for long
}

// demandTable records who waits for which blobs. An entry lasts as long as it has a demand, an importer or a download.
// The zero value is ready to use.
type demandTable struct {
	mu       sync.Mutex
	byDigest map[digest.Digest]*blobDemands
}

// update calls change under the lock, and then has the download of d planned again.
func (t *demandTable) update(d digest.Digest, change func(*blobDemands)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := t.byDigest[d]
	if all == nil {
		all = &blobDemands{peers: map[string]bool{}}
		if t.byDigest == nil {
			t.byDigest = map[digest.Digest]*blobDemands{}
		}
		t.byDigest[d] = all
	}
	change(all)
	if all.fetcher != nil {
		all.fetcher.wake()
	} else if len(all.list) == 0 && len(all.importers) == 0 {
		delete(t.byDigest, d)
	}
}

// add registers a demand until the returned function is called.
func (t *demandTable) add(d digest.Digest, one *demand) (remove func()) {
	t.update(d, func(all *blobDemands) {
		all.list = append(all.list, one)
		if one.peer != "" && one.ranges != nil {
			all.peers[one.peer] = true
		}
		all.hadClient = all.hadClient || (one.isReader && one.priority > schedule.Background)
	})
	return func() {
		t.update(d, func(all *blobDemands) {
			all.list = slices.DeleteFunc(all.list, func(o *demand) bool { return o == one })
			if one.priority > schedule.Background {
				all.clientLeftAt = time.Now()
			}
		})
	}
}

// setPeerPriority changes the priority of the stream that a member is reading.
func (t *demandTable) setPeerPriority(d digest.Digest, peer string, priority schedule.Priority) {
	t.update(d, func(all *blobDemands) {
		for _, one := range all.list {
			if one.peer == peer && one.ranges == nil {
				one.priority, all.hadClient = priority, all.hadClient || priority > schedule.Background
			}
		}
	})
}

// demandSummary is the interest in a blob at one moment.
type demandSummary struct {
	waiting      int // the demands that are no background work
	wants        []schedule.Want
	importers    []*Interest
	whole        schedule.Priority
	hasClient    bool
	hadClient    bool
	mustStore    bool // a caller waits for a durable copy
	fetcher      *rangeFetcher
	clientLeftAt time.Time
}

// summarize returns who waits for d now.
func (t *demandTable) summarize(d digest.Digest) demandSummary {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := t.byDigest[d]
	if all == nil {
		return demandSummary{}
	}
	sum := demandSummary{importers: all.importers, hadClient: all.hadClient, fetcher: all.fetcher, clientLeftAt: all.clientLeftAt}
	if time.Now().Before(all.awaitedUntil) {
		sum.whole = schedule.LongRead
	}
	for _, one := range all.list {
		sum.hasClient, sum.mustStore = sum.hasClient || one.priority > schedule.Background, sum.mustStore || !one.isReader
		if one.priority > schedule.Background {
			sum.waiting++
		}
		if one.ranges == nil {
			sum.whole = max(sum.whole, one.priority)
		}
		for _, r := range one.ranges {
			sum.wants = append(sum.wants, schedule.Want{ByteRange: r, Priority: one.priority})
		}
	}
	return sum
}

// hasOnlyShortReads reports whether clients wait for the blob, and all need a quick answer.
func (s demandSummary) hasOnlyShortReads() bool {
	return s.hasClient && s.whole == schedule.Unwanted && !slices.ContainsFunc(s.wants, func(w schedule.Want) bool {
		return w.Priority == schedule.LongRead
	})
}

// newClientDemand returns the demand of a client's read.
func newClientDemand(read oci.Read) *demand {
	want := &demand{priority: schedule.LongRead, isReader: true}
	if part := read.Partial; part != nil {
		want.ranges = append(oci.RangeSet{}, part.Ranges...)
		want.priority = schedule.ClassifyRead(part.Ranges.Len(), part.Size)
	}
	return want
}

// demandReader reads a growing copy, and keeps its demand registered and true until it is closed.
type demandReader struct {
	local        GrowingCopies
	reopen       blobOpener // replaces an abandoned download, once; may be nil
	demands      *demandTable
	digest       digest.Digest
	demand       *demand
	removeDemand func()
	size, off    int64
	readEnd      int64  // offset after the last Read
	prefixLen    int64  // bytes that were read in order from the start
	prefixSum    uint32 // their CRC-32

	mu       sync.Mutex // orders a replacement of f with Close
	f        io.ReadSeekCloser
	isClosed bool
}

// blobOpener returns a reader of one blob, and its size.
type blobOpener func() (io.ReadSeekCloser, int64, error)

// holdDemand returns a reader of f that calls remove when it is closed. If f is complete, it calls remove at once.
func (svc *Service) holdDemand(
	f io.ReadSeekCloser, size int64, d digest.Digest, one *demand, remove func(), reopen blobOpener,
) io.ReadSeekCloser {
	if !svc.local.IsGrowing(f) {
		remove()
		return f
	}
	return &demandReader{
		local: svc.local, f: f, reopen: reopen, digest: d, size: size,
		demands: &svc.demands, demand: one, removeDemand: remove,
	}
}

// Read implements io.Reader. A client that reads other bytes than it announced is taken to want all from there on.
func (r *demandReader) Read(p []byte) (int, error) {
	ranges := r.demand.ranges // only this goroutine changes it
	isExpected := r.demand.peer != "" || ranges.RunAt(r.off) > 0 || (ranges == nil && r.off <= r.readEnd)
	if !isExpected && r.off < r.size && r.size > smallBlobSize {
		ranges = nil
		if r.off > 0 {
			ranges = oci.RangeSet{{Start: r.off, End: r.size}}
		}
		r.demands.update(r.digest, func(*blobDemands) {
			r.demand.ranges, r.demand.priority = ranges, schedule.ClassifyRead(r.size-r.off, r.size)
		})
	}
	if ranges != nil {
		r.local.AllowRanges(r.f)
	}
	n, err := r.f.Read(p)
	if n == 0 && r.reopen != nil && errors.Is(err, errNoReader) && r.restartDownload() == nil {
		return r.Read(p)
	}
	if r.reopen != nil && r.off == r.prefixLen {
		r.prefixLen, r.prefixSum = r.prefixLen+int64(n), crc32.Update(r.prefixSum, crc32.IEEETable, p[:n])
	}
	r.off += int64(n)
	r.readEnd = r.off
	return n, err
}

// restartDownload continues at the same offset in a new download. That one verifies only its own bytes, so a reader
// of the whole blob continues only if they begin with those that it has had.
func (r *demandReader) restartDownload() error {
	needsProof := r.readEnd > 0 && (r.demand.ranges == nil || r.demand.ranges.Len() == r.size)
	if needsProof && (r.prefixLen != r.off || r.prefixLen != r.readEnd) {
		return errAbandoned
	}
	f, _, err := r.reopen()
	r.reopen = nil
	if err != nil {
		return err
	}
	if err := r.replaceFile(f); err != nil {
		return err
	}
	if needsProof {
		err = r.skipKnownPrefix()
	} else {
		_, err = f.Seek(r.off, io.SeekStart)
	}
	if err != nil {
		_ = f.Close() // so that later reads fail too
	}
	return err
}

// replaceFile closes the reader's file and takes f instead, or closes f if the reader is closed.
func (r *demandReader) replaceFile(f io.ReadSeekCloser) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isClosed {
		_ = f.Close()
		return fs.ErrClosed
	}
	_ = r.f.Close()
	r.f = f
	return nil
}

// skipKnownPrefix reads the start of a new download, and fails unless it is what the reader has had.
func (r *demandReader) skipKnownPrefix() error {
	sum := crc32.NewIEEE()
	if _, err := io.CopyN(sum, r.f, r.prefixLen); err != nil {
		return err
	}
	if sum.Sum32() != r.prefixSum {
		return errAbandoned
	}
	return nil
}

// Seek implements io.Seeker.
func (r *demandReader) Seek(offset int64, whence int) (int64, error) {
	off, err := r.f.Seek(offset, whence)
	if err == nil {
		r.off = off
	}
	return off, err
}

// Close implements io.Closer. It unblocks a pending Read.
func (r *demandReader) Close() error {
	r.removeDemand()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.isClosed = true
	return r.f.Close()
}
