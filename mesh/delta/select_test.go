package delta_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/mesh/delta"
)

// TestTrimmedBaseKeepsChangedTable: the excerpt of a large layer has the whole of a program, even a table in
// which every entry has changed.
func TestTrimmedBaseKeepsChangedTable(t *testing.T) {
	const size, start = 2 << 20, 8 << 20
	old := noise(size, 1)
	target := bytes.Clone(old)
	for i := size / 2; i < size*3/4; i += 8 {
		target[i]++
	}
	sample := delta.NewSample()
	_, _ = sample.Write(target)
	_, _ = sample.NewProbe().Write(slices.Concat(noise(start, 2), old))
	excerpts := sample.Select(20 * size).Excerpts
	if len(excerpts) != 1 || len(excerpts[0].Ranges) != 1 {
		t.Fatalf("selected %v, want one range", excerpts)
	}
	if r := excerpts[0].Ranges[0]; r.Start > start || r.Start < start-size/8 || r.End != start+size {
		t.Errorf("selected %v for a program at %d", r, start)
	}
}
