package prefetch

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

const (
	// summaryTimeout is how long IncompletePins waits for a new summary before it returns the last one.
	summaryTimeout = time.Second
	// summaryTTLFactor times the duration of a summary is how long it is used although the metadata
	// changes. So scrapes of the metrics take at most a hundredth of a core.
	summaryTTLFactor = 100
	maxSummaryTTL    = 10 * time.Minute
	// idleSummaryTTL is added while the metadata is unchanged. It is finite, because the ring follows the
	// metadata with a delay.
	idleSummaryTTL = time.Minute
)

// pinSummary is the state of the pins according to the metadata alone.
type pinSummary struct {
	incomplete []admin.Pin
	unheld     int // see admin.PinsStatus.UnheldCount
}

// IncompletePins returns the pins that this replica's metadata shows to be incomplete. Unlike
// PinStatus it asks no member, so it omits those whose linked blobs are still in transit to the
// zone; see mesh.Health.Unkept. isKnown is false until the first summary has ended.
func (s *Service) IncompletePins(ctx context.Context) (pins []admin.Pin, isKnown bool) {
	summary, isKnown := s.awaitSummary(ctx)
	return summary.incomplete, isKnown
}

func (s *Service) awaitSummary(ctx context.Context) (_ pinSummary, isKnown bool) {
	if set, err := s.currentPins(); err != nil || len(set.all)+len(set.forSites) == 0 {
		return pinSummary{}, err == nil
	}
	last, updated := s.summary.Peek()
	expiry := last.Expiry
	if last.Index == s.cfg.Catalog.Applied() {
		expiry = expiry.Add(idleSummaryTTL)
	}
	if !time.Now().Before(expiry) {
		s.queue.add(task{kind: taskSummary})
		select {
		case <-updated:
		case <-time.After(summaryTimeout):
		case <-ctx.Done():
		}
		last, _ = s.summary.Peek()
	}
	return last.Value, !last.Expiry.IsZero()
}

// summarizePins handles a taskSummary: it recomputes the cached list of incomplete pins. A pin does not count
// as incomplete merely because its zone is down, since the status already names the members that are down.
func (s *Service) summarizePins(ctx context.Context, _ task, _ bool) error {
	began := time.Now()
	applied := s.cfg.Catalog.Applied()
	set, err := s.currentPins()
	if err != nil {
		return err
	}
	check := s.newPinCheck(set)
	err = runSteps(ctx, check.assessUpstreams, check.countImages, check.excludeBlockedImages, check.countUnlinkedBlobs, check.findIncompleteImages)
	if err != nil {
		return err
	}
	var incomplete []admin.Pin
	for i, p := range set.all {
		if check.whyZoneTooSmall(i) != "" || check.status[i].MissingBlobs > 0 || check.whyImagesUnknown(i) != "" {
			incomplete = append(incomplete, p.Pin)
		}
	}
	unheld, err := s.findUnheldImages(ctx, set.forSites)
	if err != nil {
		return err
	}
	ttl := min(summaryTTLFactor*time.Since(began), maxSummaryTTL)
	s.summary.Store(cached.Entry[pinSummary]{Value: pinSummary{incomplete, len(unheld)}, Index: applied, Expiry: time.Now().Add(ttl)})
	return nil
}

// Warnings returns the lines of flotilla status about incomplete pins, if there are any. They name no
// repository, because every client may read the status.
func (s *Service) Warnings(ctx context.Context) (lines []string) {
	summary, isKnown := s.awaitSummary(ctx)
	if !isKnown {
		return []string{"it is not known yet whether the pins are complete; see flotilla pin status"}
	}
	if len(summary.incomplete) > 0 {
		lines = append(lines, describeIncompletePins(summary.incomplete))
	}
	if summary.unheld > 0 {
		subject := admin.Pluralize(summary.unheld, "mirrored image is", "mirrored images are")
		lines = append(lines, subject+" pinned for sites, but incomplete at the centre; see flotilla pin status")
	}
	return lines
}

func describeIncompletePins(pins []admin.Pin) string {
	subject := "1 pin is"
	zones := "zone " + pins[0].Zone
	if len(pins) > 1 {
		subject = fmt.Sprintf("%d pins are", len(pins))
	}
	if n := len(slices.CompactFunc(slices.Clone(pins), func(a, b admin.Pin) bool { return a.Zone == b.Zone })); n > 1 {
		zones = fmt.Sprintf("%d zones", n)
	}
	return fmt.Sprintf("%s incomplete in %s; see flotilla pin status", subject, zones)
}
