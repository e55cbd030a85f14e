package download

import (
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestOnlyWholeReadsOfStoredBlobsJoinAQueue(t *testing.T) {
	for name, read := range map[string]oci.Read{
		"a pull":                  {Repository: "app"},
		"no repository":           {},
		"a range of a small blob": {Repository: "app", IsRanged: true},
		"a range of a large blob": {Repository: "app", Partial: &oci.PartialRead{}},
		"an arriving blob":        {Repository: "app", IsArriving: true},
	} {
		if got := joinsQueue(read); got != (name == "a pull") {
			t.Errorf("%s: %t", name, got)
		}
	}
}
