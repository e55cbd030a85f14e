package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
)

// pinsLook is the last status of the pins.
type pinsLook struct {
	looking chan struct{} // holds a token while a request checks the pins
	until   time.Time     // how long last answers all requests,
	applied uint64        // while the metadata is at this index
	last    PinsStatus
}

func newPinsLook() pinsLook { return pinsLook{looking: make(chan struct{}, 1)} }

// pinPage is how many blobs are checked together.
const pinPage = 1000

// PinStatus implements api.Pinner. Where the leader cannot be reached, it answers from this
// node's metadata, since the operator of a disconnected site needs the status too. It checks
// every blob of the mesh and asks every member about the pinned ones, so one answer serves
// all requests that waited for it, and then for as long as it took, unless the metadata
// changes: a pipeline asks right after its push.
func (n *Node) PinStatus(ctx context.Context) (status PinsStatus, err error) {
	l, asked := &n.pinned, time.Now()
	select {
	case l.looking <- struct{}{}:
		defer func() { <-l.looking }()
	case <-ctx.Done():
		return status, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	if l.last.At.After(asked) {
		return l.last, nil
	}
	at := time.Now()
	behind := n.catalog.Sync(ctx) != nil
	applied := n.catalog.Applied()
	if ctx.Err() != nil {
		return status, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	pins, err := n.pins.current()
	if err != nil {
		return status, err
	}
	began := time.Now()
	if applied == l.applied && began.Before(l.until) {
		return l.last, nil
	}
	s, err := n.lookAtPins(ctx, pins)
	if ctx.Err() != nil {
		return status, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	if err != nil {
		return status, err
	}
	s.At, s.Degraded = at, behind
	l.last, l.applied, l.until = s, applied, time.Now().Add(max(time.Since(began), lookEvery))
	return s, nil
}

// survey is one check of all pins.
type survey struct {
	n        *Node
	pins     []pin
	status   []PinStatus
	zones    map[string]string        // zone of each member that is not draining
	silent   map[string]bool          // members that did not answer
	running  progress                 // of the zones that have pins
	failures map[int][]api.PinFailure // by pin
	to       map[string]*backlog      // by the node that has to fetch it
	mirrored []mirroredImage          // images of other registries
}

// backlog is the pinned blobs that one node has to fetch.
type backlog struct {
	pins  map[int]bool
	bytes int64
	last  digest.Digest // a blob counts once: its pins are counted one after the other
}

// mirroredImage is a manifest from an upstream, whose blobs may have yet to come.
type mirroredImage struct {
	named
	of []int // the pins that cover it
}

// lookAtPins finds out how complete the images of all pins are.
func (n *Node) lookAtPins(ctx context.Context, pins *pinSet) (PinsStatus, error) {
	s := &survey{n: n, pins: pins.all, zones: map[string]string{}, silent: map[string]bool{}, failures: map[int][]api.PinFailure{}, to: map[string]*backlog{}}
	for _, one := range s.pins {
		s.status = append(s.status, PinStatus{Pin: one.Pin})
	}
	for _, node := range n.members.Ring().Nodes() {
		if !node.Leaves {
			s.zones[node.ID] = node.Zone
		}
	}
	for _, step := range []func(context.Context) error{s.countImages, s.listArrivals, s.countBlobs, s.countAwaited, s.estimate} {
		if err := step(ctx); err != nil {
			return PinsStatus{}, err
		}
	}
	return s.result(), nil
}

// countImages counts the manifests that each pin names.
func (s *survey) countImages(ctx context.Context) error {
	if len(s.pins) == 0 {
		return nil
	}
	last, of := "", []int(nil)
	mirrored := s.n.mirror.Names()
	err := s.n.catalog.Images(ctx, func(repo string) bool {
		return len(about(s.pins, repo)) > 0
	}, func(repo string, d digest.Digest, tags []string) bool {
		if repo != last {
			last, of = repo, about(s.pins, repo)
		}
		var by []int
		for _, j := range of {
			if s.pins[j].Tag == "" || slices.ContainsFunc(tags, s.pins[j].takes) {
				s.status[j].Images++
				by = append(by, j)
			}
		}
		if len(by) > 0 && mirrored(repo) {
			s.mirrored = append(s.mirrored, mirroredImage{named{repo, d}, by})
		}
		return ctx.Err() == nil
	})
	return cmp.Or(err, ctx.Err())
}

// listArrivals finds out what the zones are receiving, before the blobs are counted: one that
// is complete by then is not missing.
func (s *survey) listArrivals(ctx context.Context) error {
	zones := map[string]bool{}
	for _, p := range s.status {
		zones[p.Zone] = true
	}
	s.running = s.n.progressOf(ctx, s.n.membersOf(zones))
	return ctx.Err()
}

// countBlobs goes over all blobs and finds out which members hold the pinned ones.
func (s *survey) countBlobs(ctx context.Context) error {
	for after := digest.Digest(""); len(s.pins) > 0; {
		page, err := s.n.catalog.Wanted(after, pinPage)
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if len(page) == 0 {
			break
		}
		after = page[len(page)-1].Digest
		if err := s.countPage(ctx, page); err != nil {
			return err
		}
	}
	return nil
}

func (s *survey) countPage(ctx context.Context, page []metadata.Want) error {
	ds := make([]digest.Digest, len(page))
	for i, w := range page {
		ds[i] = w.Digest
	}
	by := make([][]int, len(page)) // the pins that cover each blob
	var pinned []digest.Digest
	err := s.n.pins.match(s.pins, ds, len(s.pins), func(i, j int) {
		if by[i] = append(by[i], j); len(by[i]) == 1 {
			pinned = append(pinned, ds[i])
		}
	})
	if err != nil || len(pinned) == 0 {
		return err
	}
	where, err := s.n.blobs.Where(ctx, pinned)
	if err != nil {
		return err
	}
	for _, id := range where.Silent {
		s.silent[id] = true
	}
	for i, w := range page {
		for _, j := range by[i] {
			s.count(w, j, where.Holders[w.Digest])
		}
	}
	return nil
}

// countAwaited counts the blobs that have yet to come from upstreams. It follows countBlobs: what
// comes in between is not missing.
func (s *survey) countAwaited(ctx context.Context) error {
	type part struct {
		digest digest.Digest
		pin    int
	}
	counted := map[part]bool{}
	for _, image := range s.mirrored {
		for _, b := range s.n.mirror.Missing(ctx, image.repo, image.digest) {
			for _, j := range image.of {
				if one := (part{b.Digest, j}); !counted[one] {
					counted[one] = true
					s.count(metadata.Want{Digest: b.Digest, Size: b.Size}, j, nil)
				}
			}
		}
	}
	return ctx.Err()
}

// count counts a blob for a pin.
func (s *survey) count(w metadata.Want, j int, holders []string) {
	p, size := &s.status[j], max(w.Size, 0)
	p.Blobs++
	p.Bytes += size
	if slices.ContainsFunc(holders, func(id string) bool { return s.zones[id] == p.Zone }) {
		return
	}
	size = max(size-s.running[zoneBlob{p.Zone, w.Digest}], 0)
	p.MissingBlobs++
	p.MissingBytes += size
	if k, ok := s.n.members.Ring().Keeper(w.Digest, p.Zone); ok {
		if s.to[k.ID] == nil {
			s.to[k.ID] = &backlog{pins: map[int]bool{}}
		}
		b := s.to[k.ID]
		if b.pins[j] = true; b.last != w.Digest {
			b.last, b.bytes = w.Digest, b.bytes+size
		}
	}
}

// laggard is what a member that lacks pinned blobs says of itself.
type laggard struct {
	health mesh.Health
	silent bool // it does not tell its health
	report selfReport
}

// askLaggards asks all members that lack blobs at once: there may be one behind each of many
// slow links.
func (s *survey) askLaggards(ctx context.Context) map[string]laggard {
	var mu sync.Mutex
	var asking sync.WaitGroup
	said := map[string]laggard{}
	for id := range s.to {
		asking.Go(func() {
			health, err := s.n.blobs.HealthOf(ctx, id)
			one := laggard{health: health, silent: err != nil}
			if err == nil { // members of earlier versions do not report
				ctx, cancel := context.WithTimeout(ctx, aboutWait)
				defer cancel()
				one.report, _ = s.n.aboutMember(ctx, id)
				if health.Unkept == 0 && health.BytesToMove == 0 && health.Inflow == 0 {
					s.n.blobs.Nudge(ctx, id) // it has not noticed, as when a file was deleted
				}
			}
			mu.Lock()
			defer mu.Unlock()
			said[id] = one
		})
	}
	asking.Wait()
	return said
}

// estimate finds out how long each pin still takes at most. The pins of a zone share its link, so
// that is the time for all of them: at the rate at which blobs arrive there, or else at the pace
// of its slowest node.
func (s *survey) estimate(ctx context.Context) error {
	said := s.askLaggards(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	type link struct {
		bytes, inflow, limit int64
		slowest              time.Duration
	}
	links := map[string]link{}
	for id, missing := range s.to {
		one, l := said[id], links[s.zones[id]]
		if one.silent {
			continue
		}
		if err := s.explain(id, one.report, missing.pins); err != nil {
			return err
		}
		h := one.health
		l.bytes, l.inflow, l.limit = l.bytes+missing.bytes, l.inflow+h.Inflow, max(l.limit, h.ZoneRate)
		l.slowest = max(l.slowest, timeFor(missing.bytes, h.Pace))
		links[s.zones[id]] = l
	}
	for id, missing := range s.to {
		if said[id].silent {
			continue
		}
		l := links[s.zones[id]]
		for j := range missing.pins {
			s.status[j].TimeToGo = max(cmp.Or(timeFor(l.bytes, l.inflow), l.slowest), timeFor(l.bytes, l.limit))
		}
	}
	return nil
}

// explain finds out why a member that lacks blobs could not copy them, for each pin that
// they are missing for. Members of earlier versions do not say.
func (s *survey) explain(id string, said selfReport, missing map[int]bool) error {
	m, err := s.n.member(id)
	if err != nil || len(said.Failures) == 0 {
		return nil // it has left, or has no reason
	}
	ds := make([]digest.Digest, len(said.Failures))
	for i, f := range said.Failures {
		ds[i] = f.Digest
	}
	first := map[int]int{} // the latest failure of each pin
	err = s.n.pins.match(s.pins, ds, len(s.pins), func(i, j int) {
		if at, known := first[j]; !known || i < at {
			first[j] = i
		}
	})
	for j, i := range first {
		if missing[j] {
			f := said.Failures[i]
			s.failures[j] = append(s.failures[j], api.PinFailure{Pin: s.pins[j].Pin, Node: m.Name, Why: f.Why, At: f.At})
		}
	}
	return err
}

// timeFor returns how long bytes take at a rate; 0 where there is none.
func timeFor(bytes, perSecond int64) time.Duration {
	if perSecond <= 0 {
		return 0
	}
	const longest = 1e9 // seconds, which a Duration holds
	return time.Duration(min(float64(bytes)/float64(perSecond), longest) * float64(time.Second))
}

// result says of each pin whether its images are complete, and why not.
func (s *survey) result() PinsStatus {
	out := PinsStatus{Pins: []PinStatus{}}
	for j, p := range s.status {
		failed := s.failures[j]
		slices.SortFunc(failed, func(a, b api.PinFailure) int { return cmp.Compare(a.Node, b.Node) })
		out.Failures = append(out.Failures, failed...)
		if p.Holds, p.Why = s.judge(p, failed); p.Holds && p.Images == 0 && s.pins[j].names() && s.n.mirror.Wants(p.Repo) {
			p.Holds, p.Why = false, "the image has yet to come from its upstream"
		}
		if len(failed) > 0 {
			p.TimeToGo = 0 // not known while copies fail
		}
		out.Pins = append(out.Pins, p)
	}
	for _, m := range s.n.catalog.Members() {
		if s.silent[m.ID] {
			out.Silent = append(out.Silent, m.Name)
		}
	}
	return out
}

// judge says whether the images of a pin are complete. In a zone without members they never
// are, even if there are none.
func (s *survey) judge(p PinStatus, failed []api.PinFailure) (holds bool, why string) {
	nodes, live, silent := 0, 0, 0
	for id, zone := range s.zones {
		if zone != p.Zone {
			continue
		}
		nodes++
		if !s.n.members.Down(id) {
			live++
		}
		if s.silent[id] {
			silent++
		}
	}
	switch {
	case nodes == 0:
		return false, fmt.Sprintf("no member is in zone %s, or all of them are draining", p.Zone)
	case live == 0:
		return false, zoneDown
	case p.MissingBlobs > 0 && silent > 0:
		return false, fmt.Sprintf("%d of %d members of the zone do not answer", silent, nodes)
	case p.MissingBlobs > 0 && len(failed) > 0:
		return false, copyFailed(failed[0].Node, failed[0].Why)
	case p.MissingBlobs > 0:
		return false, "blobs are missing"
	}
	return true, ""
}
