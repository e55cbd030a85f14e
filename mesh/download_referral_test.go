package mesh_test

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

// TestReferral: a node of another zone gets its bytes slowly, since their owner
// feeds a line in its own zone too. It goes on from the end of that line.
func TestReferral(t *testing.T) {
	t.Parallel()
	c := newCluster(t, option{replicas: 1, silence: time.Minute}, "a", "-a", "-a", "b")
	content := bytesOf(17, 8<<20)
	d := digest.FromBytes(content)
	owner, last, far := c.nodes[0], c.nodes[2], c.nodes[3]
	owner.hold(t, content)
	var near, over atomic.Int64 // drops
	owner.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodGet {
			every, drops := 10*time.Millisecond, &near
			if r.Header.Get("X-Caller") == far.id {
				every, drops = 250*time.Millisecond, &over
			}
			drip := time.NewTicker(every)
			defer drip.Stop()
			w = &dripping{w, r.Context(), drip.C, drops}
		}
		next.ServeHTTP(w, r)
	})
	first := pullAll(t, c.nodes[1:2], content)
	until(t, "the first takes from the owner", func() bool { return near.Load() > 0 })
	second := pullAll(t, c.nodes[2:], content)
	first.Wait()
	second.Wait()
	if got := over.Load() * drop; got > int64(len(content))/2 {
		t.Errorf("the owner sent %d bytes of %d to the other zone", got, len(content))
	}
	if last.answers(http.MethodGet, d, http.StatusPartialContent) == 0 {
		t.Error("the end of the line sent nothing")
	}
}
