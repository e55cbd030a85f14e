package plan

import (
	"slices"
	"strings"
	"testing"
)

// parseWindow returns a window with a layer for each letter:
//
//	.  missing         w  requested, and waiting      r  requested, and running    e  like r, but about to end
//	h  held all along  d  requested, and done         a  read ahead, and done
func parseWindow(layers string) (w Window) {
	for _, letter := range layers {
		is := func(letters string) bool { return strings.ContainsRune(letters, letter) }
		state := LayerState{Size: layerSize, Left: layerSize, IsHeld: is("hda"), IsRunning: is("re"), WasStarted: is("reda"), WasRequested: is("wred")}
		if is("e") {
			state.Left = linkRate / 10
		}
		if is("wre") {
			w.Requests++
		}
		w.Layers = append(w.Layers, state)
	}
	w.HasRoom = true
	w.IsStack = true
	w.PeakRequests = max(1, w.Requests)
	return w
}

func TestWindow(t *testing.T) {
	all := LayerSet{0xff}
	behindRelay := Plan{IsCrowd: true, InZone: all}
	behindHolder := Plan{IsCrowd: true, InZone: all, Ready: all}
	for name, row := range map[string]struct {
		layers string
		plan   Plan
		want   []int
	}{
		"three ahead of the client":       {"rrr.....", behindRelay, []int{3, 4, 5}},
		"held layers do not count":        {"rrr.h...", behindRelay, []int{3, 5, 6}},
		"only requests advance it":        {"ddraaa..", behindRelay, nil},
		"none below the first request":    {"...rrr..", behindRelay, []int{6, 7}},
		"the bottom layers first":         {"www.....", behindHolder, []int{0, 1}},
		"no request waits beyond a gap":   {"w...w..w", behindHolder, []int{0, 1, 4, 7}},
		"the next before one ends":        {"erw.....", behindHolder, []int{2}},
		"one more if the link has room":   {"rrw.....", Plan{IsCrowd: true, InZone: all, Ready: all, Fastest: 2 * linkRate}, []int{2}},
		"an overdue layer out of turn":    {"rrw.....", Plan{IsCrowd: true, InZone: all, Ready: all, Overdue: newLayerSet(7)}, []int{7}},
		"nothing crosses a link unasked":  {"rrr.....", Plan{IsCrowd: true, InZone: newLayerSet(4)}, []int{4}},
		"no base for another's client":    {"......rr", Plan{IsCrowd: true, InZone: all, Overdue: all}, nil},
		"a node that pulls alone":         {"rrr.....", Plan{InZone: all}, nil},
		"the client has gone":             {"ddd.....", behindRelay, nil},
		"one file of an artifact":         {"r.......", behindRelay, nil},
		"single layers behind a balancer": {".d..r.r.", behindRelay, nil},
	} {
		w := parseWindow(row.layers)
		if got := w.ChooseLayers(row.plan, w.ListDue(row.plan, linkRate), linkRate); !slices.Equal(got, row.want) {
			t.Errorf("%s: %s starts %v, want %v", name, row.layers, got, row.want)
		}
	}
}

func TestUpdateIsAtMostAThirdOfTheImage(t *testing.T) {
	for layers, want := range map[string]bool{"....rr": true, "hhhhr.": true, "...r..": false, "dhhhrr": false, "r....r": false} {
		w := parseWindow(layers)
		if got := w.IsUpdate(); got != want {
			t.Errorf("%s is an update: %t, want %t", layers, got, want)
		}
	}
}
