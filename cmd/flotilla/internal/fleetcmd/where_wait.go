package fleetcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// The poll interval of --wait doubles from the first value to the second, which is long enough not
// to load a slow link.
const (
	minPollInterval = 500 * time.Millisecond
	maxPollInterval = 10 * time.Second
)

// prefetchInterval is how often --fetch is repeated, because a node forgets the request when it
// restarts.
const prefetchInterval = time.Minute

// zoneWait holds the flags of `flotilla where` that check or wait for an image in a zone.
type zoneWait struct {
	zone     string
	wait     time.Duration // 0 checks only once
	spent    time.Duration // the part of wait that waitForTag has taken
	fetch    bool
	platform string // "" for all platforms
}

func (a *zoneWait) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&a.zone, "zone", "", "succeed only if this zone stores the whole image")
	cli.AddDurationFlag(c.Flags(), &a.wait, "wait", 0, "wait this long for the zone or the sites to have the image, such as 2h")
	c.Flags().BoolVar(&a.fetch, "fetch", false, "copy the missing blobs to the zone now")
	c.Flags().StringVar(&a.platform, "platform", "", "check only this platform of a multi-platform image, such as linux/arm64")
}

// query returns the request for the image, with the zone and platform of the flags.
func (a *zoneWait) query(i frame.ImageName) client.ImageQuery {
	return client.ImageQuery{Repo: i.Repo, Ref: i.Ref.String(), Platform: a.platform, Zone: a.zone}
}

func (a *zoneWait) validate() error {
	switch {
	case a.zone == "" && (a.wait != 0 || a.fetch):
		return cli.NewUsageError(errors.New("--wait and --fetch need --zone"))
	case a.wait < 0:
		return cli.NewUsageError(fmt.Errorf("--wait %s: must be 0 or more", a.wait))
	}
	return nil
}

// waitForImage polls until the zone holds the image. If the wait ends first, the error says what is missing.
// found is the last response.
func (a *zoneWait) waitForImage(ctx context.Context, r *cli.Remote, i frame.ImageName, bar *zoneProgressBar) (found admin.Whereabouts, err error) {
	query := a.query(i)
	deadline := time.Now().Add(a.wait - a.spent)
	var prefetchedAt time.Time
	defer bar.clear()
	pauses := backoff.Exponential{First: minPollInterval, Max: maxPollInterval}
	for pause := pauses.First; ; pause = pauses.Next(pause) {
		var prefetchErr error // a temporary failure does not end the wait: a client's pull may still fetch the image
		if a.fetch && time.Since(prefetchedAt) >= prefetchInterval {
			prefetchErr = r.Client().Prefetch(ctx, query)
			if prefetchErr == nil {
				prefetchedAt = time.Now()
			} else if !isRetryable(prefetchErr, found.Repository != "") {
				return found, prefetchErr
			}
		}
		var now admin.Whereabouts
		if now, err = r.Client().Where(ctx, query); err == nil {
			found = now
			bar.show(found, a.zone)
			if err = a.checkComplete(found); !errors.As(err, new(incompleteError)) {
				return found, err
			}
		} else if ctx.Err() != nil || !isRetryable(err, found.Repository != "") {
			return found, err
		}
		switch {
		case prefetchErr != nil && !strings.Contains(err.Error(), prefetchErr.Error()):
			err = errors.Join(err, prefetchErr)
		case !prefetchedAt.IsZero():
			err = fmt.Errorf("%w; the zone was asked to fetch it", err)
		case !a.fetch && isDownloadIdle(found, a.zone):
			err = fmt.Errorf("%w; no download of it has begun; --fetch starts one now", err)
		}
		left := time.Until(deadline)
		if left <= 0 {
			return found, a.timeoutError(i, err)
		}
		select {
		case <-ctx.Done():
			return found, a.timeoutError(i, err)
		case <-time.After(min(pause, left)):
		}
	}
}

// isDownloadIdle reports whether a zone lacks blobs and is not downloading any, although nothing is
// known to prevent it.
func isDownloadIdle(found admin.Whereabouts, zone string) bool {
	return slices.ContainsFunc(found.Zones, func(z admin.ZoneParts) bool {
		isDownloading := z.Received > 0 || z.Delta.Stage != ""
		return z.Zone == zone && z.Blobs < z.Of && !isDownloading && z.Why == "" && !z.Unsure
	})
}

// timeoutError returns the error for an image that is still incomplete when the wait ends.
func (a *zoneWait) timeoutError(i frame.ImageName, cause error) error {
	after := ""
	if a.wait > 0 {
		after = " after " + a.wait.String()
	}
	return fmt.Errorf("%s is not complete at %s%s: %w", i, a.zone, after, cause)
}

// isRetryable reports whether the next attempt may succeed. A connection error is retryable only
// after a node has answered once; before that, the address is probably wrong.
func isRetryable(err error, answered bool) bool {
	if status := client.StatusCode(err); status != 0 {
		return status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests
	}
	var usage cli.UsageError
	return answered && !errors.As(err, &usage)
}

// incompleteError says why a zone does not hold an image yet. Waiting may resolve it.
type incompleteError string

func (n incompleteError) Error() string { return string(n) }

// checkComplete is checkZoneComplete, but with --fetch only the disks count.
func (a *zoneWait) checkComplete(found admin.Whereabouts) error {
	err := checkZoneComplete(found, a.zone)
	if evicted := findZone(found, a.zone).InBucket; err == nil && a.fetch && evicted > 0 {
		return incompleteError(cli.Pluralize(evicted, "blob") + " still to be downloaded from the bucket")
	}
	return err
}

// checkZoneComplete returns nil if the zone stores the whole image, an incompleteError if it may do
// so later, and another error if it never will.
func checkZoneComplete(found admin.Whereabouts, zone string) error {
	at := slices.IndexFunc(found.Zones, func(z admin.ZoneParts) bool { return z.Zone == zone })
	if at < 0 {
		names := make([]string, len(found.Zones))
		for i, z := range found.Zones {
			names[i] = z.Zone
		}
		return fmt.Errorf("no member is in zone %s; there are: %s", zone, strings.Join(names, ", "))
	}
	for _, p := range found.Parts {
		switch {
		case p.State == admin.PartUnknown || found.Degraded:
			return incompleteError("the node that was asked is disconnected from the mesh")
		case p.State == admin.PartAbsent && (p.Kind == "config" || p.Kind == "layer"):
			return fmt.Errorf("the repository is missing %s %s: push the image again", p.Kind, cli.ShortDigest(p.Digest))
		}
	}
	if absent := found.Absent(); len(absent) > 0 {
		return fmt.Errorf("the mesh does not have the image for %s: choose another with --platform, push it, or get a mirrored one with --fetch", cli.FormatShortList(absent))
	}
	z := found.Zones[at]
	switch {
	case z.Blobs < z.Of:
		why := fmt.Sprintf("%d of %s missing, %s", z.Of-z.Blobs, cli.Pluralize(z.Of, "blob"), cli.FormatSize(z.Left()))
		if z.Why == "" && z.Unsure {
			z.Why = "some members of the zone do not answer"
		}
		if cause := cmp.Or(z.Why, z.Delta.String()); cause != "" {
			why += "; " + cause
		}
		return incompleteError(why)
	case found.Unconfirmed != "":
		return incompleteError(found.Unconfirmed)
	case found.More:
		return errors.New("the image has too many parts to check them all")
	}
	return nil
}

// zoneProgressBar shows on a terminal how much of an image a zone holds.
type zoneProgressBar struct {
	out        io.Writer // nil if standard error is not a terminal
	startBytes int64     // bytes that the zone held at startTime
	startTime  time.Time
}

func newZoneProgressBar() *zoneProgressBar {
	if !term.IsTerminal(int(os.Stderr.Fd())) {
		return &zoneProgressBar{}
	}
	return &zoneProgressBar{out: os.Stderr}
}

func (b *zoneProgressBar) show(found admin.Whereabouts, zone string) {
	if b.out == nil {
		return
	}
	for _, z := range found.Zones {
		if z.Zone == zone {
			fmt.Fprintf(b.out, "\r\x1b[K%s", b.formatLine(found, z, time.Now()))
		}
	}
}

// formatLine returns the progress line. The time left is estimated from the average rate so far.
func (b *zoneProgressBar) formatLine(found admin.Whereabouts, z admin.ZoneParts, now time.Time) string {
	const width = 30
	total := int64(0)
	for _, p := range found.Parts {
		if p.State == admin.PartPlaced {
			total += p.Size
		}
	}
	missing := min(z.Left(), total)
	held := total - missing
	if b.startTime.IsZero() {
		b.startBytes = held
		b.startTime = now
	}
	done := int(held * width / max(total, 1))
	line := fmt.Sprintf("%s [%s%s] %3d %%, %s missing", z.Zone, strings.Repeat("#", done), strings.Repeat("-", width-done), held*100/max(total, 1), cli.FormatSize(missing))
	switch received := held - b.startBytes; {
	case z.Why != "":
		line += ", stalled" // the full reason may not fit on the line
	case received <= 0 && z.Delta.Stage != "":
		line += ", " + z.Delta.String()
	case received <= 0 && now.Sub(b.startTime) >= maxPollInterval/2 && isDownloadIdle(found, z.Zone):
		line += ", no download"
	case received > 0 && missing > 0:
		left := time.Duration(float64(now.Sub(b.startTime)) / float64(received) * float64(missing))
		line += ", " + cmp.Or(left.Round(time.Second), time.Second).String() + " left"
	}
	return line
}

func (b *zoneProgressBar) clear() {
	if b.out != nil {
		fmt.Fprint(b.out, "\r\x1b[K")
	}
}
