package newest

import (
	"strings"
	"testing"
)

func TestKeepAddsTheCurrentRelease(t *testing.T) {
	for ranked, want := range map[string]string{
		"":                                     "",
		"latest main 1.1.0 1.0.0":              "latest main 1.1.0",
		"2.0.0-rc2 2.0.0-rc1 1.9.0 1.8.0":      "2.0.0-rc2 2.0.0-rc1 1.9.0",
		"a b 1.9.0 2.0.0-rc1 v1.10.0":          "a b 2.0.0-rc1 v1.10.0",
		"a b 2.0.0 2.0.0-rc1 1.9.0":            "a b 2.0.0",
		"2.0.0-rc2 2.0.0-rc1 2.0.0":            "2.0.0-rc2 2.0.0-rc1 2.0.0",
		"a b 2.0-rc9 2.0-rc10 2.0-beta11":      "a b 2.0-rc10",
		"a b 1.0-3fa9 1.0-ffe1 1.0-rc1":        "a b 1.0-3fa9",
		"a b 1.3.0-rc.1_up3 1.2.0_up3-b 1.1.0": "a b 1.3.0-rc.1_up3 1.2.0_up3-b",
		"a b 0.0.0":                            "a b 0.0.0",
		"2.0 1.0 1.5 1.9-rc1":                  "2.0 1.0",
		"a b 20240101 v3 pr-1.2 1.x":           "a b",
	} {
		kept := Keep(strings.Fields(ranked), 2, func(tag string) string { return tag })

		if got := strings.Join(kept, " "); got != want {
			t.Errorf("the newest 2 of %q are %q, want %q", ranked, got, want)
		}
	}
}
