package mesh

import (
	"context"
	"crypto/sha256"
	"hash"
	"io/fs"
	"slices"
	"sync"
	"time"
)

const (
	// minRangeGap is how far ahead of the download a read must be before its range is fetched
	// separately. Bytes that are closer arrive soon anyway.
	minRangeGap = 1 << 20
	// minParallelRangeGap replaces minRangeGap once other ranges take their share of the link.
	minParallelRangeGap = 128 << 10

	// A reader's first fetch is of minRangeFetch bytes. While it goes on, and a fetch takes less than
	// quickRangeFetch, the next is twice as long, up to maxRangeFetch.
	minRangeFetch   = 64 << 10
	maxRangeFetch   = 4 << 20
	quickRangeFetch = time.Second

	// minSkippedRange is the length from which a download leaves a source behind a link, and takes a
	// fetched range instead. The bytes in flight are then lost, so a shorter range crosses twice.
	minSkippedRange = 256 << 10
	// rangeBudgetDivisor limits the bytes that cross a link twice to this fraction of the blob.
	// deltaRangeBudgetDivisor replaces it where the download can take no range, as with a delta. The
	// budget is at least minRangeGap.
	rangeBudgetDivisor      = 8
	deltaRangeBudgetDivisor = 64
	// keepAliveRangeFetch is the length in bytes of the periodic fetch that keeps a range moving after
	// remainingDuplicateBudget is used up. Clients for models restart a silent range, some after five seconds.
	keepAliveRangeFetch = 256
	// maxFetchedRanges limits the separate ranges of one download.
	maxFetchedRanges = 256
)

// fetchedRanges holds the ranges that are fetched ahead of a download, each in a side file until the
// download has passed it. It is safe for concurrent use, and the zero value is ready to use.
type fetchedRanges struct {
	mu    sync.Mutex
	parts []*fetchedRange // sorted, and without overlaps

	source      string // the download's current or last source
	isRemote    bool   // source is behind a link
	skipsRanges bool   // source sends plain bytes over a link, so the download takes the ranges
	deltaResult string // why source sends no delta
	isClosed    bool   // no more ranges are fetched
}

// fetchedRange is one contiguous range. It grows for as long as a reader goes on at its end.
// fetchedRanges.mu guards its fields.
type fetchedRange struct {
	off    int64
	stored int64 // end of the bytes that have arrived
	end    int64 // end of the running fetch, or else equal to stored
	file   sideFile
	grown  chan struct{} // closed and replaced when stored grows or a fetch ends

	isFetching bool
	cancel     context.CancelFunc // ends the running fetch; may be nil
	fetchSize  int64              // length of the next fetch
	fetchStart time.Time
	hasFailed  bool // the last fetch ended early
	isFreed    bool // the file is cleared

	crossedLink bool
	senders     []string
	sum         hash.Hash // of the stored bytes
}

// rangeRequest describes a read ahead of the download.
type rangeRequest struct {
	off      int64
	readSize int
	gap      int64 // distance from the download
	blobSize int64
}

// rangeFetch is the task of extending a fetchedRange from off to end. Its goroutine owns it.
type rangeFetch struct {
	part         *fetchedRange
	off, end     int64
	blobSize     int64
	source       string // the download's source
	mayCrossLink bool
}

// setSource records the download's new source, and the delta headers of its response.
func (s *fetchedRanges) setSource(node string, isRemote bool, resp deltaResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.source, s.isRemote, s.skipsRanges, s.deltaResult = node, isRemote, isRemote && resp.base == "", resp.result
	if resp.result == deltaProbing {
		s.deltaResult = deltaFastLink // on a slow link, a delta would have replaced this source
	}
}

// reserveFetch reserves a range to fetch for the read req, or returns nil if the read must wait. isFirst is
// set for the download's first range. A range whose fetch has failed is retried only after retryDelay. Half of
// that is the interval of keepAliveRangeFetch.
func (s *fetchedRanges) reserveFetch(req rangeRequest, retryDelay time.Duration) (fetch *rangeFetch, isFirst bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, limit := 0, req.blobSize // the index of the first range after the read, and its start
	for i < len(s.parts) && s.parts[i].off <= req.off {
		i++
	}
	if i < len(s.parts) {
		limit = s.parts[i].off
	}
	if s.source == upstreamID {
		limit = min(limit, req.blobSize-upstreamHoldback)
	}
	part := &fetchedRange{off: req.off, stored: req.off, fetchSize: minRangeFetch}
	isNew := i == 0 || !s.parts[i-1].containsOrCanExtendAt(req.off)
	if !isNew {
		part = s.parts[i-1]
	}
	switch {
	case s.isClosed || limit <= req.off || part.isFetching || part.stored != req.off:
		return nil, false
	case isNew && (len(s.parts) >= maxFetchedRanges || len(s.parts) == 0 && req.gap <= minRangeGap):
		return nil, false
	case req.gap <= minParallelRangeGap && s.skipsRanges: // the link stands still, and a failover would wait for this fetch
		return nil, false
	case isNew && req.gap <= minParallelRangeGap && len(s.parts) >= maxFetchedRanges/2: // the rest is for readers far ahead
		return nil, false
	case part.hasFailed && time.Since(part.fetchStart) < retryDelay:
		return nil, false
	}
	length := part.fetchSize
	switch {
	case req.readSize < 32<<10: // less than io.Copy's buffer, so the last part of what the client wants
		length = int64(req.readSize)
	case !s.skipsRanges && s.isRemote:
		length = minRangeFetch
	}
	fetch = &rangeFetch{part: part, off: req.off, end: min(req.off+length, limit), blobSize: req.blobSize, source: s.source}
	// A run that got its first full fetch may outgrow the budget, because that makes it long enough to skip.
	isAdmitted := s.skipsRanges && !isNew && req.off-s.runStart(i-1) >= minRangeFetch
	budget := s.remainingDuplicateBudget(req.blobSize)
	fetch.mayCrossLink = isAdmitted || fetch.end-fetch.off <= budget
	if !fetch.mayCrossLink && s.isRemote {
		if time.Since(part.fetchStart) < retryDelay/2 {
			return nil, false
		}
		fetch.end, fetch.mayCrossLink = min(fetch.end, req.off+max(keepAliveRangeFetch, budget)), true
		part.fetchSize = minRangeFetch // a quick keep-alive says nothing about the link's speed
	}
	if isNew {
		part.sum, part.grown = sha256.New(), make(chan struct{})
		s.parts = slices.Insert(s.parts, i, part)
	}
	part.end, part.isFetching, part.fetchStart = fetch.end, true, time.Now()
	return fetch, isNew && len(s.parts) == 1
}

// remainingDuplicateBudget returns how many more bytes may cross a link twice: once in a fetched range, and
// again in the sequential download. Adjacent ranges count as one, as in nextSkippableRange. The caller holds s.mu.
func (s *fetchedRanges) remainingDuplicateBudget(blobSize int64) int64 {
	budget := max(minRangeGap, blobSize/deltaRangeBudgetDivisor)
	if s.skipsRanges {
		budget = max(minRangeGap, blobSize/rangeBudgetDivisor)
	}
	var start, end int64 // of the run that contains p
	for i, p := range slices.Backward(s.parts) {
		if i == len(s.parts)-1 || p.off < start {
			start, end = s.runStart(i), p.end
		}
		if (p.crossedLink || s.isRemote) && (!s.skipsRanges || end-start < minSkippedRange) {
			budget -= p.end - p.off
		}
	}
	return budget
}

// runStart returns the offset of the run of adjacent ranges that contains s.parts[i]. The caller holds s.mu.
func (s *fetchedRanges) runStart(i int) int64 {
	for i > 0 && s.parts[i-1].end == s.parts[i].off {
		i--
	}
	return s.parts[i].off
}

// prepareFetch stores cancel in part, and creates a file for part if it has none. It reports whether the
// fetch can proceed.
func (s *fetchedRanges) prepareFetch(part *fetchedRange, cancel context.CancelFunc, newFile func() (sideFile, error)) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if part.isFreed {
		return false
	}
	if part.cancel = cancel; part.file == nil {
		file, err := newFile()
		if err != nil {
			return false
		}
		part.file = file
	}
	return true
}

// store appends bytes from node to part. After a failure of the disk, no more ranges are fetched.
func (s *fetchedRanges) store(ctx context.Context, part *fetchedRange, b []byte, node string, isRemote bool) error {
	err := part.file.Append(ctx, b) // prepareFetch set the file in this goroutine or before it started
	s.mu.Lock()
	defer s.mu.Unlock()
	if part.isFreed {
		return fs.ErrClosed
	}
	if err != nil {
		s.isClosed = true
		return err
	}
	part.sum.Write(b) // hash.Hash never returns an error
	part.stored, part.crossedLink = part.stored+int64(len(b)), part.crossedLink || isRemote
	if !slices.Contains(part.senders, node) {
		part.senders = append(part.senders, node)
	}
	part.wakeReaders()
	return nil
}

// finishFetch ends the running fetch of part, whether it is complete or not.
func (s *fetchedRanges) finishFetch(part *fetchedRange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	part.hasFailed = part.stored < part.end
	if !part.hasFailed && time.Since(part.fetchStart) < quickRangeFetch {
		part.fetchSize = min(2*part.fetchSize, maxRangeFetch)
	}
	part.end, part.isFetching, part.cancel = part.stored, false, nil
	if part.isFreed && part.file != nil {
		part.file.Clear()
	}
	part.wakeReaders()
}

// containsOrCanExtendAt reports whether a read at off, which is not before p, lies within p or can extend it.
// A read at the end of an incomplete fetch does neither: it would be silent until that fetch ends.
func (p *fetchedRange) containsOrCanExtendAt(off int64) bool {
	return off < p.end || off == p.stored && !p.isFreed
}

func (p *fetchedRange) wakeReaders() {
	close(p.grown)
	p.grown = make(chan struct{})
}

// free marks p as freed and deletes its file. If a fetch is running, free cancels the fetch instead, and
// finishFetch deletes the file.
func (p *fetchedRange) free() {
	if p.isFreed {
		return
	}
	p.isFreed = true
	switch {
	case p.cancel != nil:
		p.cancel()
	case p.file != nil:
		p.file.Clear()
	}
	p.wakeReaders()
}

// partAt returns the range that has or is fetching the byte at off, or nil. The caller holds s.mu.
func (s *fetchedRanges) partAt(off int64) *fetchedRange {
	for _, p := range s.parts {
		if p.off <= off && off < p.end && !p.isFreed {
			return p
		}
	}
	return nil
}

// readAt reads stored bytes at off. If there are none, but a fetch is bringing them, it returns a
// channel that is closed when the caller should try again.
func (s *fetchedRanges) readAt(b []byte, off int64) (n int, grown <-chan struct{}) {
	s.mu.Lock()
	p := s.partAt(off)
	if p == nil || off >= p.stored {
		defer s.mu.Unlock()
		if p == nil {
			return 0, nil
		}
		return 0, p.grown
	}
	file, b := p.file, b[:min(int64(len(b)), p.stored-off)]
	s.mu.Unlock()
	if n, _ = file.ReadAt(b, off-p.off); n == 0 { // the file was freed meanwhile, or is unreadable
		s.mu.Lock()
		defer s.mu.Unlock()
		p.free()
	}
	return n, nil
}

// sendersAt returns the nodes that sent the range at off.
func (s *fetchedRanges) sendersAt(off int64) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.partAt(off); p != nil {
		return slices.Clone(p.senders)
	}
	return nil
}

// nextSkippableRange returns the start of the next fetched range that a download at off should use instead of
// reading those bytes from its source. The start may be before off. Adjacent ranges count as one, because the
// download takes them all without returning to its source.
func (s *fetchedRanges) nextSkippableRange(off int64) (at int64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var start, end int64
	for _, p := range s.parts {
		if p.isFreed {
			continue
		}
		if p.off != end {
			start = p.off
		}
		if end = p.end; s.skipsRanges && end-max(start, off) >= minSkippedRange {
			return start, true
		}
	}
	return 0, false
}

// sourceIfSkipping returns the download's last source and its delta result, if the download should
// take the byte at off from a fetched range.
func (s *fetchedRanges) sourceIfSkipping(off int64) (source, deltaResult string, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source, s.deltaResult, s.skipsRanges && s.partAt(off) != nil
}

// freeBefore frees the ranges that a download at off has passed. It also frees a range if the download has
// overtaken the range's fetch and too little of the range remains to be worth skipping.
func (s *fetchedRanges) freeBefore(off int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.parts {
		if p.end <= off || p.stored < off && p.end-off < minSkippedRange {
			p.free()
		}
	}
}

// close ends all fetches, and returns the ranges, whose offsets, senders and hashes no longer change.
func (s *fetchedRanges) close() []*fetchedRange {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isClosed = true
	for _, p := range s.parts {
		p.free()
	}
	return s.parts
}
