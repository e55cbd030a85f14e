package network

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDialerObeysItsCheck(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	transport := Network{}.NewTransport(External, nil)
	transport.Dialer.CheckIP = func(ip string) error { return fmt.Errorf("refused %s", ip) }
	_, err := transport.DialContext(t.Context(), "tcp", server.Listener.Addr().String())
	if err == nil || !strings.Contains(err.Error(), "refused 127.0.0.1") {
		t.Errorf("error %v", err)
	}
}

func TestEveryDialOfSilentHostTimesOut(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		server := simnet.Of(t).Host("silent").StartServer(http.NotFoundHandler())
		simnet.Of(t).Hold("", "silent")
		var dials sync.WaitGroup
		for purpose := Peer; purpose <= External; purpose++ {
			dials.Go(func() {
				start := time.Now()
				_, err := New(simnet.Of(t)).Dial(t.Context(), purpose, server.Listener.Addr().String())
				if took := time.Since(start); !os.IsTimeout(err) || took < purpose.Timeout() || took > 2*purpose.Timeout() {
					t.Errorf("purpose %d: after %v: %v", purpose, took, err)
				}
			})
		}
		dials.Wait()
	})
}
