package failover

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

func TestWhoMayReturnAfterARecovery(t *testing.T) {
	failover := Origin{Zone: "b", From: LogPosition{Epoch: 1}, Kept: []Node{{ID: "kept"}}, Removed: []Node{{ID: "lost"}}}
	offline, later := failover, failover
	offline.Zone = ""
	later.From.Epoch = 2

	for name, row := range map[string]struct {
		origin *Origin
		id     string
		want   bool
	}{
		"a survivor":          {&failover, "kept", true},
		"a lost node":         {&failover, "lost", true},
		"no member then":      {&failover, "other", false},
		"an offline recovery": {&offline, "lost", false},
		"a later failover":    {&later, "lost", false},
		"an unknown recovery": {nil, "lost", false},
	} {
		if got := row.origin.IsFailoverOf(1, row.id); got != row.want {
			t.Errorf("%s: it may return: %v, want %v", name, got, row.want)
		}
	}
}

func TestPlanExpires(t *testing.T) {
	for at, want := range map[time.Time]bool{{}: false, time.Now(): false, time.Now().Add(-planTTL - time.Second): true} {
		if got := (Plan{At: at}).HasExpired(); got != want {
			t.Errorf("a plan of %s has expired: %v, want %v", at, got, want)
		}
	}
}

func TestLaterTermOutranksALongerLog(t *testing.T) {
	older := LogPosition{Term: 2, Index: 9}
	for position, want := range map[LogPosition]bool{
		{Term: 2, Index: 10}: true,
		{Term: 3, Index: 5}:  true,
		{Term: 2, Index: 9}:  false,
		{Term: 2, Index: 8}:  false,
		{Term: 1, Index: 20}: false,
	} {
		if got := position.IsAfter(older); got != want {
			t.Errorf("%+v is after %+v: %v, want %v", position, older, got, want)
		}
	}
}

func TestTimeOfAPosition(t *testing.T) {
	for written, want := range map[int64]time.Time{0: {}, 1: time.Unix(1, 0)} {
		if got := (LogPosition{Written: written}).Time(); !got.Equal(want) {
			t.Errorf("a position written at %d has the time %s, want %s", written, got, want)
		}
	}
}

// The search for the other side of a split has only this address.
func TestNodeKeepsTheAddressOfItsMember(t *testing.T) {
	got := NewNode(metadata.Member{ID: "id", Name: "a1", Zone: "a", Address: "192.0.2.1:7000"})
	if want := (Node{ID: "id", Name: "a1", Zone: "a", Address: "192.0.2.1:7000"}); got != want {
		t.Errorf("the node is %+v, want %+v", got, want)
	}
}
