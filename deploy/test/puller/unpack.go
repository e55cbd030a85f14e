package main

import "time"

// layerArrival records a layer that has been downloaded.
type layerArrival struct {
	size int64
	end  time.Duration // from the start of the pull to the layer's last byte
}

// computeUnpackEnd returns when a runtime is done that unpacks complete layers one at a time, bottom first, at mbit Mbit/s.
func computeUnpackEnd(layers []layerArrival, mbit float64) time.Duration {
	var end time.Duration
	for _, layer := range layers {
		microseconds := float64(layer.size) * 8 / mbit
		end = max(end, layer.end)
		end += time.Duration(microseconds) * time.Microsecond
	}
	return end
}
