package deltas

import "testing"

func TestAttemptsBecomeSamplesUntilOnePays(t *testing.T) {
	t.Parallel()
	var f futileAttempts
	countAttempts := func(layers int, result string) (attempts int) {
		for range layers {
			if f.allow(futileSampleBytes / 9) {
				f.record(result)
				attempts++
			}
		}
		return attempts
	}

	if got := countAttempts(50, ResultBusy); got != 50 {
		t.Errorf("with a busy centre, 50 layers got %d attempts; want all", got)
	}
	if got := countAttempts(maxFutileAttempts+110, ResultNoBase); got != maxFutileAttempts+10 {
		t.Errorf("unrelated layers got %d attempts; want %d and 10 samples", got, maxFutileAttempts)
	}
	if got := countAttempts(50, ResultMade); got != 40 {
		t.Errorf("50 similar layers got %d attempts; want all from the next sample on, which are 40", got)
	}
}
