package main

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
)

// How often a command that waits asks: soon at first, and then so seldom that a slow link
// does not notice.
const (
	firstPause   = 500 * time.Millisecond
	longestPause = 10 * time.Second
)

// fetchAgain is how often a node is asked to fetch what is still missing: it forgets that
// when it restarts.
const fetchAgain = time.Minute

// awaited is an image that a zone is to have.
type awaited struct {
	zone     string
	wait     time.Duration // 0: it must be there now
	fetch    bool
	platform string // "": all
}

func (a *awaited) flags(c *cobra.Command) {
	c.Flags().StringVar(&a.zone, "zone", "", "succeed only if this zone holds the whole image")
	c.Flags().DurationVar(&a.wait, "wait", 0, "wait this long for the zone to hold the image, such as 2h")
	c.Flags().BoolVar(&a.fetch, "fetch", false, "have the zone fetch what it lacks now")
	c.Flags().StringVar(&a.platform, "platform", "", "of a multi-platform image, only this platform, such as linux/arm64")
}

// query returns the request for the image, with the zone and platform of the flags.
func (a *awaited) query(i imageName) client.ImageQuery {
	return client.ImageQuery{Repo: i.repo, Ref: i.ref.String(), Platform: a.platform, Zone: a.zone}
}

func (a *awaited) check() error {
	switch {
	case a.zone == "" && (a.wait != 0 || a.fetch):
		return usageError{errors.New("--wait and --fetch need --zone")}
	case a.wait < 0:
		return usageError{fmt.Errorf("--wait %s: must be 0 or more", a.wait)}
	}
	return nil
}

// run returns nil once the zone holds the image, else why it does not. found is the last
// answer.
func (a *awaited) run(ctx context.Context, r *remote, i imageName, bar *progressBar) (found admin.Whereabouts, err error) {
	query := a.query(i)
	end := time.Now().Add(a.wait)
	var fetched time.Time
	defer bar.clear()
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		var unfetched error // a client there may still pull the image
		if a.fetch && time.Since(fetched) >= fetchAgain {
			if unfetched = r.client().Prefetch(ctx, query); unfetched == nil {
				fetched = time.Now()
			} else if !passing(unfetched, found.Repository != "") {
				return found, unfetched
			}
		}
		var now admin.Whereabouts
		if now, err = r.client().Where(ctx, query); err == nil {
			found = now
			bar.show(found, a.zone)
			if err = lacking(found, a.zone); !errors.As(err, new(notYet)) {
				return found, err
			}
		} else if ctx.Err() != nil || !passing(err, found.Repository != "") {
			return found, err
		}
		switch {
		case unfetched != nil && !strings.Contains(err.Error(), unfetched.Error()):
			err = errors.Join(err, unfetched)
		case !fetched.IsZero():
			err = fmt.Errorf("%w; the zone was asked to fetch it", err)
		case !a.fetch && idle(found, a.zone):
			err = fmt.Errorf("%w; no download of it has begun; --fetch starts one now", err)
		}
		left := time.Until(end)
		if left <= 0 {
			return found, a.late(i, err)
		}
		select {
		case <-ctx.Done():
			return found, a.late(i, err)
		case <-time.After(min(pause, left)):
		}
	}
}

// idle reports whether a zone lacks blobs and receives none of them, though nothing is known to
// hinder it.
func idle(found admin.Whereabouts, zone string) bool {
	return slices.ContainsFunc(found.Zones, func(z admin.ZoneParts) bool {
		return z.Zone == zone && z.Blobs < z.Of && z.Received == 0 && z.Why == "" && !z.Unsure
	})
}

// late is the error of an image that did not come in time.
func (a *awaited) late(i imageName, why error) error {
	after := ""
	if a.wait > 0 {
		after = " after " + a.wait.String()
	}
	return fmt.Errorf("%s is not complete at %s%s: %w", i, a.zone, after, why)
}

// passing reports whether an error may be over at the next attempt. That no node can be
// reached is one only after a node has answered: else the address is wrong.
func passing(err error, answered bool) bool {
	if status := client.StatusCode(err); status != 0 {
		return status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests
	}
	var usage usageError
	return answered && !errors.As(err, &usage)
}

// notYet is why an image is not complete at a zone.
type notYet string

func (n notYet) Error() string { return string(n) }

// lacking returns nil if the zone holds all of the image, a notYet if it
// may later, and another error if it never will.
func lacking(found admin.Whereabouts, zone string) error {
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
			return notYet("the node that was asked is disconnected from the mesh")
		case p.State == admin.PartAbsent && (p.Kind == "config" || p.Kind == "layer"):
			return fmt.Errorf("the repository lacks %s %s: push the image again", p.Kind, short(p.Digest))
		}
	}
	if absent := found.Absent(); len(absent) > 0 {
		return fmt.Errorf("the mesh lacks the image for %s: choose another with --platform, push it, or get a mirrored one with --platform and --fetch", listed(absent))
	}
	z := found.Zones[at]
	switch {
	case z.Blobs < z.Of:
		why := fmt.Sprintf("%d of %s missing, %s", z.Of-z.Blobs, count(z.Of, "blob"), size(z.Left()))
		if z.Why == "" && z.Unsure {
			z.Why = "some members of the zone do not answer"
		}
		if z.Why != "" {
			why += "; " + z.Why
		}
		return notYet(why)
	case found.More:
		return errors.New("the image has too many parts to check them all")
	}
	return nil
}

// progressBar shows on a terminal how much of an image a zone has.
type progressBar struct {
	to    io.Writer // nil: no terminal
	first int64     // bytes that were there at
	at    time.Time
}

func newProgressBar() *progressBar {
	if !term.IsTerminal(int(os.Stderr.Fd())) {
		return &progressBar{}
	}
	return &progressBar{to: os.Stderr}
}

func (b *progressBar) show(found admin.Whereabouts, zone string) {
	if b.to == nil {
		return
	}
	for _, z := range found.Zones {
		if z.Zone == zone {
			fmt.Fprintf(b.to, "\r\x1b[K%s", b.line(found, z, time.Now()))
		}
	}
}

// line returns how far the zone is, and how long the rest takes at the pace so far.
func (b *progressBar) line(found admin.Whereabouts, z admin.ZoneParts, now time.Time) string {
	const width = 30
	total := int64(0)
	for _, p := range found.Parts {
		if p.State == admin.PartPlaced {
			total += p.Size
		}
	}
	missing := min(z.Left(), total)
	there := total - missing
	if b.at.IsZero() {
		b.first, b.at = there, now
	}
	done := int(there * width / max(total, 1))
	line := fmt.Sprintf("%s [%s%s] %3d %%, %s missing", z.Zone, strings.Repeat("#", done), strings.Repeat("-", width-done), there*100/max(total, 1), size(missing))
	switch came := there - b.first; {
	case z.Why != "":
		line += ", stalled" // the reason may not fit in the line
	case came <= 0 && now.Sub(b.at) >= longestPause/2 && idle(found, z.Zone):
		line += ", no download"
	case came > 0 && missing > 0:
		left := time.Duration(float64(now.Sub(b.at)) / float64(came) * float64(missing))
		line += ", " + cmp.Or(left.Round(time.Second), time.Second).String() + " left"
	}
	return line
}

func (b *progressBar) clear() {
	if b.to != nil {
		fmt.Fprint(b.to, "\r\x1b[K")
	}
}
