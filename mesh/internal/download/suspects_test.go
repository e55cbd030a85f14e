package download

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"
)

func TestSuspectListIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b suspectList
		d := digest.FromString("a")
		if !b.add(suspectKey{"first", d}, time.Now()) || b.add(suspectKey{"first", d}, time.Now()) {
			t.Error("new once")
		}
		for i := range maxSuspects {
			<-time.After(time.Millisecond)
			b.add(suspectKey{fmt.Sprint("node", i), d}, time.Now())
		}
		got := b.forBlob(d)
		if _, kept := got["first"]; kept || len(got) != maxSuspects {
			t.Errorf("%d doubts, the oldest among them: %v", len(got), kept)
		}
		if n := len(b.forBlob(digest.FromString("b"))); n != 0 {
			t.Errorf("%d doubts about another blob", n)
		}
		<-time.After(suspectTTL)
		if n := len(b.forBlob(d)); n != 0 || len(b.since) != 0 {
			t.Errorf("%d doubts remembered without end, %d in memory", n, len(b.since))
		}
	})
}
