package e2e

import "testing"

func TestMoreCopiesThanNodes(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.ok("settings set copies 5 --secret-file "+r.secret, "copies is now 5", "warning: only 1 node")
}
