package edge

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/logbook"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	// The node that keeps the logbook looks at the tags each second, and at the pods less often.
	podLookInterval    = 10 * time.Second
	logbookSaveTimeout = 2 * time.Second
	// logbookUploadDelay lets whatever has caused the report pass first, such as a recall.
	logbookUploadDelay = 5 * time.Second

	// emptyLogbookMark is the sitelist.Report.Logbook of a site without entries.
	emptyLogbookMark = "0-0"
)

// LogbookCatalog is the metadata in which a site keeps its logbook; metadata.Catalog implements it.
type LogbookCatalog interface {
	logbook.Store
	Status() metadata.Status
	HistoryAfter(after uint64, n int) (changes []metadata.NameChange, newest uint64, err error)
}

// LogbookConfig holds what a Site needs to keep a logbook. With the zero value, it keeps none.
type LogbookConfig struct {
	Catalog     LogbookCatalog
	TakeTraffic func() mirror.CentreTraffic
	CountPulled func() int64 // returns mirror.CentreTraffic.Pulls
}

// logbookState is the part of a Site that keeps its logbook.
type logbookState struct {
	mark atomic.Pointer[string] // of the last look

	mu        lock.Mutex // guards recording, and is held while it looks and saves
	recording *recording // nil unless this node keeps the logbook
}

// recording is one turn of this node as the keeper of the logbook.
type recording struct {
	*Site
	follower *follower // nil at a site without a link
	keeper   *logbook.Keeper
	began    time.Time

	served      logbook.View
	servedBasis servedBasis
	hollow      []digest.Digest // as of served; see listHollowImages
	ran         logbook.View
	ranAt       time.Time
}

// KeepLogbook records the site's logbook until ctx ends, whenever this node is the poller. Without a link, the leader does.
func (s *Site) KeepLogbook(ctx context.Context) {
	for backoff.Sleep(ctx, s.cfg.Second) {
		s.updateLogbook(ctx, false)
	}

	s.logbook.mu.Lock()
	defer s.logbook.mu.Unlock()
	s.endRecording(context.WithoutCancel(ctx))
}

// updateLogbook adds a look to the logbook if this node keeps it, and stores it if that is due.
func (s *Site) updateLogbook(ctx context.Context, mustSave bool) {
	s.logbook.mu.Lock()
	defer s.logbook.mu.Unlock()

	f, isKeeper := s.findLogbookRole()
	if r := s.logbook.recording; r != nil && (!isKeeper || r.follower != f) {
		s.endRecording(context.WithoutCancel(ctx))
	}
	if isKeeper && s.logbook.recording == nil {
		s.logbook.recording = s.beginRecording(f)
	}

	if r := s.logbook.recording; r != nil && (r.look(ctx) || mustSave) {
		r.save(ctx)
	}
}

func (s *Site) findLogbookRole() (f *follower, isKeeper bool) {
	if s.cfg.Logbook.Catalog == nil {
		return nil, false
	}
	if s.cfg.URL != "" {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.follower, s.follower != nil
	}

	_, hasList := s.cfg.Applier.Listed("")
	hasCentre, _ := s.cfg.Mirror.HasCentre() // then another node polls
	return nil, hasList && !hasCentre && s.cfg.Logbook.Catalog.Status().Leader == s.cfg.NodeID
}

// beginRecording returns nil if the stored logbook cannot be read.
func (s *Site) beginRecording(f *follower) *recording {
	keeper, err := logbook.NewKeeper(s.cfg.Logbook.Catalog)
	if err != nil {
		s.cfg.Log.Debug("cannot read the logbook; retrying", "error", err)
		return nil
	}

	return &recording{Site: s, follower: f, keeper: keeper, began: time.Now()}
}

// endRecording stores what this node has recorded, if anything. The caller holds s.logbook.mu.
func (s *Site) endRecording(ctx context.Context) {
	r := s.logbook.recording
	if r == nil {
		return
	}
	r.ranAt = time.Now() // the other nodes may be stopping too
	r.look(ctx)
	r.save(ctx)
	s.logbook.recording = nil
}

// look adds the site's present state to the logbook, and reports whether that should be stored.
func (r *recording) look(ctx context.Context) (isSaveDue bool) {
	if time.Since(r.ranAt) >= r.scale(podLookInterval) {
		r.ran = r.viewPods(ctx)
		r.ranAt = time.Now()
	}
	r.refreshServed(ctx)

	look := logbook.Look{Served: r.served, Ran: r.ran, Uptime: time.Since(r.began)}
	r.clock.addTime(&look)
	if r.follower == nil {
		look.Clock = logbook.SiteClock
	} else {
		look.Time = look.Time.In(r.follower.findTimeZone())
		look.Metered, look.Unmetered = r.follower.takeTraffic()
	}

	isSaveDue = r.keeper.Add(look)
	r.logbook.mark.Store(new(r.keeper.Mark()))
	return isSaveDue
}

func (r *recording) save(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, logbookSaveTimeout)
	defer cancel()
	if err := r.keeper.Save(ctx); err != nil {
		r.cfg.Log.Debug("could not store the logbook; retrying", "error", err)
	}
}

// addTime gives look the time, and says whose it is.
func (c *centreClock) addTime(look *logbook.Look) {
	c.mu.Lock()
	defer c.mu.Unlock()
	local := c.local()
	if c.date.IsZero() {
		look.Time = local
		look.Clock = logbook.UnconfirmedClock
		return
	}
	look.Time = c.date.Add(local.Sub(c.dateSeen))
	look.Clock = logbook.CentreClock
	look.ClockError = local.Round(0).Sub(look.Time)
}

// findTimeZone returns the zone whose dates the budget counts.
func (f *follower) findTimeZone() *time.Location {
	f.mu.Lock()
	defer f.mu.Unlock()
	return cmp.Or(f.schedule.location, time.UTC)
}

// readMirrorTraffic returns the counters of this node's mirror, which has outlasted earlier pollers.
func (s *Site) readMirrorTraffic() logbook.Traffic {
	if s.cfg.Logbook.TakeTraffic == nil {
		return logbook.Traffic{}
	}
	traffic := s.cfg.Logbook.TakeTraffic()
	return logbook.Traffic{Pins: traffic.Pins, Pulls: traffic.Pulls, Repos: traffic.NewLayerBytes}
}

// countPulled returns peerState.Pulled.
func (s *Site) countPulled() *int64 {
	if s.cfg.Logbook.CountPulled == nil {
		return nil
	}
	return new(s.cfg.Logbook.CountPulled())
}

// peerPulls adds up what the other nodes download for their clients.
type peerPulls struct {
	counters map[string]int64 // the last reading, by node ID; only observe uses it
}

// observe returns the bytes since its last call.
func (p *peerPulls) observe(peers map[string]peerState) (added int64) {
	if p.counters == nil {
		p.counters = map[string]int64{}
	}
	for id, state := range peers {
		counter := *cmp.Or(state.Pulled, &state.Received)
		switch last, isKnown := p.counters[id]; {
		case !isKnown: // an earlier poller has counted those
		case state.Status != nil: // a second poller counts its own
		case counter < last: // the node has restarted
			added += counter
		default:
			added += counter - last
		}
		p.counters[id] = counter
	}
	return added
}

// readLogbookMark returns sitelist.Report.Logbook.
func (s *Site) readLogbookMark() string {
	switch mark := s.logbook.mark.Load(); {
	case s.cfg.Logbook.Catalog == nil:
		return ""
	case mark == nil:
		return emptyLogbookMark
	default:
		return *mark
	}
}

// exportLogbook returns the whole logbook, for an inventory. It is nil if there is none.
func (s *Site) exportLogbook(ctx context.Context) ([]byte, error) {
	if s.cfg.Logbook.Catalog == nil {
		return nil, nil
	}
	s.updateLogbook(ctx, true)

	book, err := logbook.ReadOwnWithUndated(s.cfg.Logbook.Catalog)
	if err != nil || len(book.Served.Periods) == 0 {
		return nil, err
	}
	return book.Encode(), nil
}

// requestLogbookUpload passes the centre's wish on to runLogbookUploads, unless that has one already.
func (f *follower) requestLogbookUpload(response sitelist.ReportResponse) {
	if !response.WantsLogbook || f.cfg.Logbook.Catalog == nil {
		return
	}
	select {
	case f.logbookWanted <- response.LogbookAfter:
	default:
	}
}

// runLogbookUploads sends the entries that the centre asks for. After a failure, it asks again with the next report.
func (f *follower) runLogbookUploads(ctx context.Context) {
	for {
		var after string
		select {
		case <-ctx.Done():
			return
		case after = <-f.logbookWanted:
		}
		if !backoff.Sleep(ctx, f.scale(logbookUploadDelay)) {
			return
		}

		if err := f.uploadLogbook(ctx, after); err != nil {
			f.cfg.Log.Debug("the logbook did not reach the centre", "error", err)
		}

		// The reports since the first have asked for the same entries.
		select {
		case <-f.logbookWanted:
		default:
		}
	}
}

func (f *follower) uploadLogbook(ctx context.Context, after string) error {
	f.updateLogbook(ctx, true)
	book, err := logbook.ReadOwn(f.cfg.Logbook.Catalog)
	if err != nil {
		return err
	}

	f.mu.Lock()
	as := f.as
	f.mu.Unlock()
	return f.centre.uploadLogbook(ctx, as, book.After(after).Fold().Encode())
}
