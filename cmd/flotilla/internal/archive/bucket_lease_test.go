package archive

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
)

func TestLeaseIsNotTakenFromARivalThatKeepsComingBack(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		rivals := 0
		store := openBucket("", func(r *http.Request) (*http.Response, error) {
			if r.URL.Query().Has("prefix") {
				rivals++
				s3.Objects[fmt.Sprintf("%s/rival%d.1", locksDir, rivals)] = fakes3.Object{Modified: time.Now().Add(-2 * leaseTTL)}
			}
			return s3.send(r)
		})

		if _, err := store.lock(t.Context()); !errors.Is(err, errLocked) {
			t.Errorf("locking while each listing has another lease gives %v, want %v", err, errLocked)
		}
	})
}

func TestRenewalIsNoticedAmongNewLeases(t *testing.T) {
	rivals := rivalLeases{"locks/holder.1": time.Now()}
	objects := map[string]time.Time{"locks/holder.2": {}}
	for i := range 100 {
		objects[fmt.Sprintf("locks/waiter%d.1", i)] = time.Time{}
	}

	if !rivals.observe(objects) {
		t.Error("the listing shows no renewal, want the holder's")
	}
}
