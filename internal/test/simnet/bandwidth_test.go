package simnet

import (
	"io"
	"math"
	"sync"
	"testing"
	"time"
)

func TestBandwidthIsSharedFairly(t *testing.T) {
	const size = 2 * window
	const wireSize = size * (1 + float64(packetHeaderSize)/packetPayloadSize)
	const rate = 8 * wireSize * 10 // one transfer alone takes 100 ms
	type transfer struct {
		from, to     string
		milliseconds float64
	}
	for name, transfers := range map[string][]transfer{
		"alone":              {{"a", "b", 100}},
		"both directions":    {{"a", "b", 100}, {"b", "a", 100}},
		"one uplink":         {{"a", "b", 200}, {"a", "c", 200}},
		"one downlink":       {{"a", "c", 200}, {"b", "c", 200}},
		"beside a slow host": {{"a", "b", 125}, {"a", "slow", 500}},
		"beside a client":    {{"a", "b", 100}, {"a", "", 0}},
	} {
		t.Run(name, func(t *testing.T) {
			RunSimulated(t, func(t *testing.T) { // limits bandwidth
				for host, downlink := range map[string]float64{"a": rate, "b": rate, "c": rate, "slow": rate / 5} {
					Of(t).Host(host).SetBandwidth(rate, downlink)
				}
				var running sync.WaitGroup
				var wantSent float64
				for _, tr := range transfers {
					l, err := Of(t).Host(tr.to).Listen("tcp", "127.0.0.1:0")
					wantError(t, err, nil)
					near, err := Of(t).Host(tr.from).DialContext(t.Context(), "tcp", l.Addr().String())
					wantError(t, err, nil)
					far, err := l.Accept()
					wantError(t, err, nil)
					if tr.from == "a" && tr.to != "" {
						wantSent += wireSize
					}
					running.Go(func() {
						_, _ = near.Write(make([]byte, size))
						_ = near.Close()
					})
					running.Go(func() {
						start := time.Now()
						n, err := io.Copy(io.Discard, far)
						if took := time.Since(start); n != size || math.Abs(1000*took.Seconds()-tr.milliseconds) > 2 {
							t.Errorf("%+v: %d bytes in %v, %v", tr, n, took, err)
						}
					})
				}
				running.Wait()
				if got := Of(t).Host("a").Traffic(); math.Abs(float64(got.Requests)/wantSent-1) > 0.01 || got.Sent() != got.Requests {
					t.Errorf("a counts %+v, want %.0f bytes of requests", got, wantSent)
				}
			})
		})
	}
}
