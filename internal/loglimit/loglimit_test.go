package loglimit

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(time.Second)
		for i, row := range []struct {
			message string
			after   time.Duration
			want    bool
		}{
			{"a", 0, true},
			{"a", time.Second / 2, false},
			{"b", 0, true},
			{"a", time.Second / 2, true},
			{"b", 0, false},
			{"a", 0, false},
		} {
			time.Sleep(row.after)
			if got := l.Allow(row.message); got != row.want {
				t.Errorf("message %d, %s: %v, want %v", i, row.message, got, row.want)
			}
		}
		time.Sleep(time.Second)
		if !l.Allow("c") || len(l.lastLogged) != 1 {
			t.Errorf("it remembers %v", l.lastLogged)
		}
	})
}
