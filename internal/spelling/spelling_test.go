package spelling

import (
	"strings"
	"testing"
)

func TestDistance(t *testing.T) {
	for other, want := range map[string]int{
		"zone": 0, "zon": 1, "one": 1, "zones": 1, "zome": 1, "zoen": 1, "ozne": 1, "home": 2, "ozen": 2, "": 4,
		strings.Repeat("z", 200): maxLength,
	} {
		if there, back := Distance("zone", other), Distance(other, "zone"); there != want || back != want {
			t.Errorf("the distances of zone and %q are %d and %d, want %d", other, there, back, want)
		}
	}
}

func TestClosest(t *testing.T) {
	known := []string{"allow", "ca", "expires", "checkAfter"}
	for name, want := range map[string]string{"allowed": "allow", "expiry": "expires", "xy": "", "checkA": ""} {
		if got := Closest(name, known); got != want {
			t.Errorf("the closest name to %s is %q, want %q", name, got, want)
		}
	}
}
