package bucket

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Metrics is what a node knows without a request or a scan.
type Metrics struct {
	IsUp    bool               // the last check has found no fault; false before the first
	SavedAt time.Time          // zero before the first save
	Usage   *admin.BucketUsage // of the last Status; nil before the first

	MarkerReads, Probes, Reads, ReadBytes int64
}

// Metrics returns nil if the mesh has no bucket.
func (s *Service) Metrics() *Metrics {
	t := s.current()
	if t == nil {
		return nil
	}
	_, result, _ := s.readSaves() // status reports the error
	m := &Metrics{
		SavedAt:     result.SavedAt,
		MarkerReads: s.traffic.markerReads.Load(),
		Probes:      s.traffic.probes.Load(),
		Reads:       s.traffic.reads.Load(),
		ReadBytes:   s.traffic.readBytes.Load(),
	}
	usage, _ := t.usage.Peek()
	if usage.Index > 0 {
		m.Usage = &usage.Value
	}
	if marker := t.announced.Load(); marker != nil {
		awaitsFirstSave := marker.State == markerAbsent && m.SavedAt.IsZero() && usage.Value.SavedBlobs == 0
		m.IsUp = (marker.State == markerOwn || awaitsFirstSave) && s.describeObjectFaults(t) == ""
	}
	return m
}

// traffic counts the calls of all Readers of a Service.
type traffic struct{ markerReads, probes, reads, readBytes atomic.Int64 }

type countingReader struct {
	Reader
	traffic *traffic
}

func (r countingReader) ReadOwner(ctx context.Context) (string, bool, error) {
	r.traffic.markerReads.Add(1)
	return r.Reader.ReadOwner(ctx)
}

func (r countingReader) ProbeBlob(ctx context.Context, d digest.Digest, size int64) (int64, bool, error) {
	r.traffic.probes.Add(1)
	return r.Reader.ProbeBlob(ctx, d, size)
}

func (r countingReader) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, rules []string) (int64, bool, error) {
	r.traffic.probes.Add(1)
	return r.Reader.ProbeBlobIgnoring(ctx, d, size, rules)
}

func (r countingReader) OpenBlob(ctx context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	r.traffic.reads.Add(1)
	body, size, err := r.Reader.OpenBlob(ctx, d, off)
	if err != nil {
		return nil, 0, err
	}
	return countingBody{body, &r.traffic.readBytes}, size, nil
}

type countingBody struct {
	io.ReadCloser
	bytes *atomic.Int64
}

func (b countingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.bytes.Add(int64(n))
	return n, err
}
