package autoapply

import (
	"testing"
	"time"
)

func TestNextAttemptDelay(t *testing.T) {
	a := &Applier{cfg: Config{PollInterval: 2 * time.Second}}
	for _, row := range []struct {
		took, want time.Duration
		err        error
	}{
		{time.Millisecond, 10 * time.Second, nil},
		{3 * time.Second, time.Minute, nil},
		{time.Minute, 5 * time.Minute, nil},
		{time.Minute, 10 * time.Second, errPartial},
	} {
		if got := a.nextAttemptDelay(row.took, row.err); got != row.want {
			t.Errorf("after %v with the error %v: %v, want %v", row.took, row.err, got, row.want)
		}
	}
}
