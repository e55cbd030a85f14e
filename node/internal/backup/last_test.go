package backup

import (
	"testing"
	"time"
)

func TestLastTimeInTheFutureIsUnknown(t *testing.T) {
	var a Archiver
	now := time.Now()
	for stored, want := range map[int64]int64{now.Unix(): now.Unix(), now.AddDate(10, 0, 0).Unix(): 0} {
		a.last.Store(stored)
		if a.LastTime() != want {
			t.Errorf("stored %d: got %d, want %d", stored, a.LastTime(), want)
		}
	}
}
