package edge

import (
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, responseTimeout, "", func(t *testing.T, s simnet.Service) func() error {
		c := newCentreClient(network.New(simnet.Of(t)), s.URL, s.CA, &centreClock{local: time.Now})
		return func() error {
			_, err := c.report(t.Context(), credentials{}, sitelist.Report{})
			return err
		}
	})
}

// The worst moment for the loss is the start of a poll, after an outage has made the retries slow.
func TestSiteReplacesADroppedConnection(t *testing.T) {
	for _, protocol := range []string{"http/1.1", "h2"} {
		for name, lose := range map[string]func(*simnet.Network, http.ResponseWriter){
			"NAT state": func(n *simnet.Network, _ http.ResponseWriter) { n.DropConnections("", "first") },
			"machine":   func(n *simnet.Network, _ http.ResponseWriter) { n.Hold("", "first") },
			"within a list": func(n *simnet.Network, w http.ResponseWriter) {
				_, _ = io.WriteString(w, `{"images":[`)
				_ = http.NewResponseController(w).Flush()
				time.Sleep(time.Millisecond)
				n.DropConnections("", "first")
			},
		} {
			t.Run(name+" "+protocol, func(t *testing.T) {
				t.Parallel()
				simnet.RunSimulated(t, func(t *testing.T) { checkReturnOfSite(t, protocol, lose) }) // needs machines with their own addresses
			})
		}
	}
}

func checkReturnOfSite(t *testing.T, protocol string, lose func(*simnet.Network, http.ResponseWriter)) {
	s := newTestSite(t)
	s.second = time.Second
	lost := make(chan time.Time, 1)
	var isDown, isArmed atomic.Bool
	s.server.URL = simnet.Of(t).StartService(protocol, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case isDown.Load():
			w.WriteHeader(http.StatusServiceUnavailable)
		case r.FormValue(sitelist.WaitParameter) == sitelist.DefaultWait.String() && isArmed.Swap(false):
			lose(simnet.Of(t), w)
			lost <- time.Now()
		default:
			s.ServeHTTP(w, r)
		}
	})).URL
	image := newImage("v1")
	s.publish(image, nil)
	s.start()
	s.awaitReport("")
	isDown.Store(true)
	time.Sleep(2 * time.Minute)
	isArmed.Store(true)
	isDown.Store(false)
	lostAt := <-lost
	image = newImage("v2")
	s.publish(image, nil)
	for time.Since(lostAt) < 70*time.Second {
		if d, _ := s.readTag(sitelist.Name{Repo: "app", Tag: "v"}); d == image.Digest {
			t.Logf("the site was back after %v", time.Since(lostAt))
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
	status, _ := s.site.LocalStatus()
	t.Errorf("the site is not back after 70 seconds: %+v", status)
}
