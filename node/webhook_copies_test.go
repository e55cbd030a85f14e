package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestWebhooksMarkOrSkipOldTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var mu sync.Mutex
		received := map[string][]string{} // by the path of the webhook
		receiver := simnet.Of(t).StartServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			var event struct {
				Data struct {
					Tag  string
					Copy bool
				}
			}
			_ = json.NewDecoder(r.Body).Decode(&event)
			mu.Lock()
			defer mu.Unlock()
			received[r.URL.Path] = slices.Compact(append(received[r.URL.Path], fmt.Sprint(event.Data.Tag, " ", event.Data.Copy)))
		}))
		t.Cleanup(receiver.Close)
		c := newCluster(t, 1)
		for name, skips := range map[string]bool{"all": false, "new": true} {
			if _, err := c.webhookClient(0).AddWebhook(t.Context(), admin.Webhook{Name: name, URL: receiver.URL + "/" + name, SkipCopies: skips}); err != nil {
				t.Fatal(err)
			}
		}

		s := c.outside(0, registrytest.Plain)
		repo := strings.ReplaceAll(s.Host, ":", "_") + "/app"
		s.Image("app", "amd64", []int{1000}, "old")
		c.sync(0, Sync{Repo: repo})
		c.synced(0, repo)
		s.Image("app", "amd64", []int{2000}, "release")
		c.again(0, repo)

		deleted := newImage(100)
		c.push(0, "own", "deleted", deleted)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/own/manifests/deleted", nil)
		c.operate(0, http.StatusOK, http.MethodPost, "undelete?repo=own&ref=deleted")
		c.push(0, "own", "last", deleted)

		c.await("the events", func() error {
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(received["/all"], []string{"old true", "release false", "deleted false", "deleted true", "last false"}) ||
				!slices.Equal(received["/new"], []string{"release false", "deleted false", "last false"}) {
				return fmt.Errorf("%q", received)
			}
			return nil
		})
	})
}
