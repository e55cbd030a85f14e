package mesh_test

import (
	"os"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

// TestWrongDate: a copy that a wrong clock dated ahead gets the time of now, so
// that it goes as others do; but not by a clock that is behind the log's.
func TestWrongDate(t *testing.T) {
	t.Parallel()
	const ahead = 30 * 24 * time.Hour
	for _, row := range []struct {
		name  string
		log   time.Duration // ahead of this node's clock
		dated bool
	}{
		{"the clock is right now", 0, true},
		{"the clock is behind", ahead, false},
	} {
		simulateCase(t, row.name, func(t *testing.T) {
			c, names := newReconcilingCluster(t, option{}, "a")
			names.clock = names.clock.Add(row.log)
			p, content := c.nodes[0], bytesOf(1, 1000)
			d := digest.FromBytes(content)
			p.hold(t, content)
			p.age(t, d, -ahead)
			p.reconcile(t)
			info, err := os.Stat(p.file(d))
			if err != nil {
				t.Fatal(err)
			}
			if got := time.Until(info.ModTime()) < time.Minute; got != row.dated {
				t.Errorf("last used at %v, which is set right: %v, want %v", info.ModTime(), got, row.dated)
			}
			p.age(t, d, 25*time.Hour)
			p.reconcile(t)
			if p.holds(d) {
				t.Error("it does not go a day later")
			}
		})
	}
}
