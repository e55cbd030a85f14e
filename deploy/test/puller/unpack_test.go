package main

import (
	"testing"
	"time"
)

func TestUnpackingWaitsForLowerLayers(t *testing.T) {
	const mbit = 8 // a second for each layer
	early := layerArrival{size: 1e6, end: time.Second}
	late := layerArrival{size: 1e6, end: 5 * time.Second}
	if got := computeUnpackEnd([]layerArrival{early, late}, mbit); got != 6*time.Second {
		t.Errorf("with a late top layer: got %v, want 6s", got)
	}
	if got := computeUnpackEnd([]layerArrival{late, early}, mbit); got != 7*time.Second {
		t.Errorf("with a late bottom layer: got %v, want 7s", got)
	}
}
