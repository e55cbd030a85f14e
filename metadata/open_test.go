package metadata

import (
	"errors"
	"testing"
	"time"
)

// A member that has long been down is dialled less often, until gossip sees it.
func TestDialBacksOff(t *testing.T) {
	var alive []string
	c := &Catalog{tasks: new(taskGroup), cfg: Config{Alive: func() []string { return alive }}}
	c.tasks.Close() // so that a dial that is not postponed fails with errClosed
	isPostponed := func() bool {
		_, err := c.dial("site", time.Second)
		return errors.Is(err, errMemberDown)
	}
	c.dials.Allow("site", time.Now().Add(-time.Hour))
	if isPostponed() || !isPostponed() {
		t.Error("of two dials after an hour, exactly the second must be postponed")
	}
	alive = []string{"site"}
	if isPostponed() {
		t.Error("the dial of a member that is back is postponed")
	}
}
