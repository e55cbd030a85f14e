package node

import (
	"testing"
	"time"
)

func TestLastUp(t *testing.T) {
	var l lastUpTimes
	start := time.Unix(1e9, 0)
	l.update([]string{"a", "b", "c"}, []string{"a", "b"}, start)
	l.update([]string{"a", "b", "c"}, []string{"a"}, start.Add(time.Minute))
	for id, want := range map[string]time.Time{"a": start.Add(time.Minute), "b": start, "c": {}} {
		if got := l.get(id); !got.Equal(want) {
			t.Errorf("%s was up at %v, want %v", id, got, want)
		}
	}
	l.update([]string{"a"}, nil, start.Add(time.Hour))
	if got := l.get("b"); !got.IsZero() {
		t.Errorf("a removed member is remembered: %v", got)
	}
}
