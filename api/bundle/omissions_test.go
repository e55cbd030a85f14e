package bundle

import (
	"slices"
	"testing"
)

func TestOnlyAbsentImagesMakeABundleIncomplete(t *testing.T) {
	const (
		absent  = "the mesh has no image b:2"
		blocked = "a:1 is blocked (CVE), so its layers are not included" // as 0.10.0 writes it
	)
	manyBlocked := slices.Repeat([]string{blocked}, maxOmissions+5)

	for name, row := range map[string]struct {
		omissions  []string
		isComplete bool
	}{
		"none":                      {nil, true},
		"blocked":                   {[]string{blocked}, true},
		"many blocked":              {manyBlocked, true},
		"absent":                    {[]string{absent}, false},
		"absent after many blocked": {slices.Concat(manyBlocked, []string{absent}), false},
	} {
		if err := CheckComplete(limitOmissions(row.omissions)); (err == nil) != row.isComplete {
			t.Errorf("%s: the check gives %v, want a complete bundle: %t", name, err, row.isComplete)
		}
	}
}
