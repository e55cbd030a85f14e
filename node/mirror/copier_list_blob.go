package mirror

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
)

const (
	// ratePerDownload is the part of a limited rate that allows one more download. With less, their
	// waits for the limiter would count as stalls.
	ratePerDownload = 256 << 10
	// abandonDelay is how long a download goes on that nobody waits for. A new list usually needs it again.
	abandonDelay = 10 * time.Second
	// linkSilenceTimeout is how long all downloads of a ListCopier may be silent before they ask again. It
	// outlasts several retransmissions on a satellite link.
	linkSilenceTimeout = 20 * time.Second
)

// downloadConcurrencyFor returns the number of concurrent downloads for a rate.
func downloadConcurrencyFor(bytesPerSecond int64) int64 {
	if bytesPerSecond == 0 {
		return queue.DefaultStreams
	}
	return min(max(1, bytesPerSecond/ratePerDownload), queue.DefaultStreams)
}

// receiveWindowFor returns the HTTP/2 receive window for one download: one second of data at its share of the
// rate, which is enough to fill a satellite link. The window is kept small because bytes within it cross the
// link unthrottled, and are wasted if the download is stopped.
func receiveWindowFor(bytesPerSecond int64) int {
	if bytesPerSecond == 0 {
		return 0
	}
	return int(min(max(16<<10, bytesPerSecond/downloadConcurrencyFor(bytesPerSecond)), 2<<20))
}

// limiterForCentre returns the limiter that all background downloads from the centre share, or nil for no limit. Its
// longest wait is an eighth of a second.
func (m *Mirror) limiterForCentre(bytesPerSecond int64) *rate.Limiter {
	if bytesPerSecond == 0 {
		return nil
	}
	if old := m.centreLimiter.Load(); old == nil || old.Limit() != rate.Limit(bytesPerSecond) {
		m.centreLimiter.CompareAndSwap(old, rate.NewLimiter(rate.Limit(bytesPerSecond), int(min(max(1, bytesPerSecond/8), 1<<20))))
	}
	return m.centreLimiter.Load()
}

// CopyBlob downloads b unless the mesh has it, gives its owners their copies, and links it. The
// download outlasts ctx by abandonDelay, unless KeepOnly ends it.
func (c *ListCopier) CopyBlob(ctx context.Context, repo string, b oci.Descriptor) error {
	return c.copyBlob(ctx, repo, b, false)
}

// CopyBlobForRecall is CopyBlob for the replacement of a blocked image. It waits for no other release, here or at the centre.
func (c *ListCopier) CopyBlobForRecall(ctx context.Context, repo string, b oci.Descriptor) error {
	return c.copyBlob(ctx, repo, b, true)
}

// KeepOnly names all blobs that the current list lacks. Other downloads that nobody waits for end with their next read,
// so that the centre can drop their deltas. nil says that the blobs are not known, as when the list changes.
func (c *ListCopier) KeepOnly(needed map[digest.Digest]bool) {
	if needed == nil {
		c.needed.Store(nil)
		return
	}
	c.needed.Store(&needed)
}

func (c *ListCopier) copyBlob(ctx context.Context, repo string, b oci.Descriptor, isRecall bool) error {
	m, u := c.session.m, c.session.u
	req := fetchRequest{Repo: repo, Name: repo, Digest: b.Digest, Size: b.Size, Cause: CauseSync, list: c, isRecall: isRecall, isAdmitted: true}
	var download atomic.Pointer[fetchJob]
	release, err := c.admitDownload(ctx, req, func() bool { return download.Load().hasReceivedBody() })
	if err != nil {
		return err
	}
	defer c.releaseAfterDownload(req, release)
	if m.isKept(ctx, repo, b) { // for another image, during the wait
		return nil
	}
	if err := c.checkAllowed(); err != nil {
		return err
	}
	err = m.linkBlob(ctx, repo, b, true, func() error {
		if err := m.authorizeBlob(ctx, u, req, true); err != nil {
			return err
		}
		j := m.startLocalFetch(ctx, req) // a list is copied at the poller, which rankFetchers puts first
		download.Store(j)
		defer j.listWaiters.add()()
		if err := j.wait(ctx); err != nil {
			return err
		}
		return mesh.IgnoreDownNodes(m.blobs.Adopt(ctx, b.Digest))
	})
	if errors.Is(err, oci.ErrBlobUnknown) {
		return oci.ErrBlobUnknown.Because("%s does not have the blob %s", u.Host, b.Digest)
	}
	return err
}

// listWaiters counts the calls of CopyBlob that wait for a download.
type listWaiters struct {
	count    atomic.Int32
	lastLeft atomic.Pointer[time.Time]
}

func (w *listWaiters) add() (remove func()) {
	w.count.Add(1)
	return func() {
		now := time.Now()
		w.lastLeft.Store(&now)
		w.count.Add(-1)
	}
}

// hasAbandoned reports whether an earlier list has waited for j, and the current one does not need it.
func (c *ListCopier) hasAbandoned(j *fetchJob) bool {
	if j.listWaiters.count.Load() > 0 {
		return false
	}
	left := j.listWaiters.lastLeft.Load()
	if left == nil {
		return false
	}
	if needed := c.needed.Load(); needed != nil {
		return !(*needed)[j.Digest]
	}
	return time.Since(*left) > abandonDelay
}

// isOnlyForList reports whether j runs for a site list, and no client has joined it.
func (j *fetchJob) isOnlyForList() bool { return j.list != nil && !j.interest.IsAwaited() }

// checkListAllows returns an error if a download for a site list must end.
func (j *fetchJob) checkListAllows() error {
	if j.list.hasAbandoned(j) {
		return oci.ErrUnavailable.Because("no desired tag of the site needs the blob any more")
	}
	return j.list.checkAllowed()
}

// checkSiteLimits returns the limiter for bytes of j that no client waits for, which may be nil, or the reason why
// they must not be downloaded now. Only downloads from a site's centre have such limits.
func (m *Mirror) checkSiteLimits(j *fetchJob) (*rate.Limiter, error) {
	if j.list != nil {
		return j.list.limiter, j.checkListAllows()
	}
	if m.SiteLimits == nil || (j.Cause != "" && j.Cause != causeCompletion) { // the site's own pins and syncs have their own
		return nil, nil
	}
	if u := m.upstreams.Current().Lookup(j.Repo); u == nil || !u.IsCentre() {
		return nil, nil
	}
	bytesPerSecond, err := m.SiteLimits()
	if err != nil {
		return nil, oci.ErrOverdue.Because("no client waits for the blob, and %v", err)
	}
	return m.limiterForCentre(bytesPerSecond), nil
}

// clientForJob returns the upstream client that j downloads with, or an error if j is not allowed to download
// now. isAwaited says that a client waits for the bytes.
func (m *Mirror) clientForJob(j *fetchJob, isAwaited bool) (*upstreamClient, error) {
	if !isAwaited {
		if _, err := m.checkSiteLimits(j); err != nil {
			return nil, finalError{err}
		}
	}
	if isAwaited || j.list == nil {
		return m.availableClient(j.Repo)
	}
	return j.list.session.client, nil
}

// isMetered reports whether j should ask for a delta however fast the link is. A site's rate or budget makes all its
// downloads from the centre do so, whoever waits for them.
func (m *Mirror) isMetered(j *fetchJob) bool {
	if j.list != nil {
		return j.list.limits.PrefersDeltas
	}
	u := m.upstreams.Current().Lookup(j.Repo)
	return u != nil && u.IsCentre() && m.IsSiteMetered != nil && m.IsSiteMetered()
}

// isFromRemoteCentre reports whether j downloads from this site's centre, and that is not known to be on the local network.
func (m *Mirror) isFromRemoteCentre(j *fetchJob) bool {
	if m.IsCentreLocal != nil && m.IsCentreLocal() {
		return false
	}
	u := m.upstreams.Current().Lookup(j.Repo)
	return j.list != nil || (u != nil && u.IsCentre())
}

// isReceiving reports whether any download of the list has lately received bytes.
func (c *ListCopier) isReceiving() bool {
	last := c.lastReceived.Load()
	return last != nil && time.Since(*last) < linkSilenceTimeout
}
