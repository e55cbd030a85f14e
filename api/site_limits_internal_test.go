package api

import "testing"

func TestASiteGetsSpareDownloadsOnlyWhileHalfAreFree(t *testing.T) {
	t.Parallel()
	limiter := newSiteLimiter(20, 2, 8)

	for _, row := range []struct {
		site string
		want int
	}{{"first", 8}, {"second", 2}, {"third", 2}} {
		got := 0
		for limiter.acquire(row.site, "downloads") == nil {
			got++
		}
		if got != row.want {
			t.Errorf("the %s site got %d downloads; want %d", row.site, got, row.want)
		}
	}
}
