package edge

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestABlockIsReportedOnceAllMembersHaveIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		blocks := &fakeBlocks{}
		c := blockConfirmer{site: &Site{cfg: SiteConfig{Second: time.Second, Applier: NewApplier(ApplierConfig{Blocks: blocks})}}}
		for _, step := range []struct {
			name           string
			delay          time.Duration
			isConfirmed    bool
			received, want string
			probes         int
		}{
			{"no block", 0, true, "", "", 0},
			{"a member lacks the block", 0, false, "a", "", 1},
			{"the next probe is not due", 0, true, "a", "", 1},
			{"it is due", maxConfirmDelay, true, "a", "a", 2},
			{"nothing is new", maxConfirmDelay, false, "a", "a", 2},
			{"a member lacks the second block", 0, false, "a b", "a", 3},
			{"a third block waits for no delay", 0, true, "a b c", "a b c", 4},
		} {
			time.Sleep(step.delay)
			blocks.isConfirmed = step.isConfirmed
			got := strings.Join(c.confirmMarks(t.Context(), strings.Fields(step.received)), " ")
			if got != step.want || blocks.probes != step.probes {
				t.Fatalf("%s: got %q after %d probes, want %q after %d", step.name, got, blocks.probes, step.want, step.probes)
			}
		}
		if !NewApplier(ApplierConfig{}).areBlocksConfirmed(t.Context()) {
			t.Error("a mesh without blocks waits for a confirmation")
		}
	})
}
