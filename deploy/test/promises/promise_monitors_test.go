//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
)

// monitor is a claim of completeness that programs read without the admin API.
type monitor struct {
	isAtCentre bool // otherwise the place speaks for itself
	path       string
	lines      []string // that the answer has if it makes the claim
}

var monitors = map[string]monitor{
	"ready":           {path: "/readyz?site"},
	"edge-state":      {path: "/metrics", lines: []string{`flotilla_edge_state{state="complete"} 1`}},
	"incomplete-tags": {path: "/metrics", lines: []string{"flotilla_edge_incomplete_tags 0"}},
	"sites":           {path: "/metrics", lines: []string{`flotilla_sites{state="complete"} 1`}, isAtCentre: true},
	"pins":            {path: "/metrics", lines: []string{"flotilla_pins_incomplete 0", "flotilla_blobs_unkept 0"}},
	"sync":            {path: "/metrics", lines: []string{`flotilla_sync_behind{sync="` + mirroredRepo + `"} 0`}},
}

// checkMonitor pulls the step's image at a place that the monitor how calls complete. Metrics may lag behind the
// commands, so one that is to deny the claim gets time to do so.
func (w *world) checkMonitor(ctx context.Context, s step) error {
	speaker := w.nodeAt(s.at)
	if monitors[s.how].isAtCentre {
		speaker = w.nodeAt("centre")
	}
	read := func(inventory) ([]target, error) {
		body, err := speaker.registry.at(speaker).send(ctx, http.MethodGet, monitors[s.how].path, blob{})
		if statusOf(err) == http.StatusServiceUnavailable {
			return nil, fmt.Errorf("%w: %v", errNoClaim, err)
		}
		for _, line := range monitors[s.how].lines {
			if err == nil && !strings.Contains(string(body), "\n"+line+"\n") {
				return nil, fmt.Errorf("%w: no line says %s", errNoClaim, line)
			}
		}
		return []target{s.target()}, err
	}
	if w.expectsDenial {
		_ = w.retry(ctx, func() error { // verify refutes a claim that stays
			if _, err := read(inventory{}); !errors.Is(err, errNoClaim) {
				return errors.New("the claim stays")
			}
			return nil
		})
	}
	return w.verify(ctx, check{claim: claimMonitor, at: w.nodeAt(s.at), read: read})
}
