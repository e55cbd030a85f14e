package servecmd

import "testing"

func TestChooseGCPercent(t *testing.T) {
	for liveMiB, want := range map[uint64]int{0: 200, 16: 200, 20: 160, 28: 100, 40: 80, 500: 60} {
		if got := chooseGCPercent(liveMiB<<20, 0); got != want {
			t.Errorf("with %d MiB live: got %d %%, want %d %%", liveMiB, got, want)
		}
	}
	if got := chooseGCPercent(140<<20, 25<<20); got != 80 {
		t.Errorf("with thousands of connections: got %d %%, want 80 %%", got)
	}
}
