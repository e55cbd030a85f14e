package e2e

import (
	"strings"
	"testing"
)

// The upstream is private, the commands use the mesh's secret, and the last check of the tag is seconds old.
func TestWhereWaitsForTheImageOfAMovedMirroredTag(t *testing.T) {
	t.Parallel()
	c, upstream := newMirroringCentre(t)
	repo := spellAsFolder(upstream.addr) + "/pos/till"
	c.startSite("shop-1", "**")
	c.ok("pin add --site shop-* --repo " + repo + " --tag stable")
	c.ok("where --wait 1m --site shop-* "+repo+":stable", "complete at 1 of 1")

	for _, row := range []struct {
		version, flags string
		namesDigest    bool
	}{
		{"v2", "--site shop-*", false},
		{"v3", "--zone default", false},
		{"v4", "--zone default --fetch", false},
		{"v5", "--site shop-*", true},
	} {
		upstream.push("pos/till", row.version, "stable")
		_, sum, _ := strings.Cut(nameVersion("pos/till", row.version), "@")
		image := repo + ":stable"
		if row.namesDigest {
			image += "@" + sum
		}

		c.ok("where --json --wait 1m "+row.flags+" "+image, sum)
	}
}
