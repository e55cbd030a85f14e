package cli

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestDroppedPacketsWithCA(t *testing.T) {
	simnet.CheckSilence(t, time.Minute, `{"upstreams":[]}`, func(t *testing.T, s simnet.Service) func() error {
		r := newSimulatedRemote(t, s)
		r.CA = s.CAFile
		return func() error {
			_, err := r.Client().Registries(t.Context())
			return err
		}
	})
}

func TestDroppedPacketsWithoutCA(t *testing.T) {
	simnet.CheckSilence(t, time.Minute, `{"upstreams":[]}`, func(t *testing.T, s simnet.Service) func() error {
		r := newSimulatedRemote(t, s)
		transport, err := r.obtainTransport()
		if err != nil {
			t.Fatal(err)
		}
		transport.TLSClientConfig.InsecureSkipVerify = true // in place of a certificate that the system trusts
		return func() error {
			_, err := r.Client().Registries(t.Context())
			return err
		}
	})
}

func newSimulatedRemote(t *testing.T, s simnet.Service) *Remote {
	r := &Remote{network: network.New(simnet.Of(t))}
	r.AddFlags(&cobra.Command{})
	r.Server = s.URL
	r.SecretFile = ""
	return r
}

// A backup or restore waits long for a node that works without reports, but not for one that has gone silent. A restore
// that has sent bytes then tries to reconnect for ten minutes, because only the link may be down.
func TestTransferTellsSilentNodeFromBusyOne(t *testing.T) {
	const work = 5 * time.Minute
	maxReconnectTimes := map[string]time.Duration{"restore": 10*time.Minute + 30*time.Second} // with the last attempt
	transfers := map[string]func(context.Context, *client.Client) error{
		"backup": func(ctx context.Context, c *client.Client) error {
			body, err := c.Backup(ctx, true)
			if err != nil {
				return err
			}
			return body.Close()
		},
		"restore": func(ctx context.Context, c *client.Client) error {
			_, err := c.Restore(ctx, strings.NewReader("an archive"))
			return err
		},
	}
	for name, transfer := range transfers {
		for _, silentAfter := range []time.Duration{time.Second, 100 * time.Second, 2 * work} {
			t.Run(fmt.Sprint(name, " silent after ", silentAfter), func(t *testing.T) {
				simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
					n := simnet.Of(t)
					service := n.StartService("http/1.1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						if r.Method == http.MethodPost {
							backoff.Sleep(t.Context(), work)
						}
						fmt.Fprint(w, "{}")
					}))
					n.Hold("", "second")
					defer time.AfterFunc(silentAfter, func() { n.Hold("", "first") }).Stop()
					r := newSimulatedRemote(t, service)
					r.CA = service.CAFile
					began := time.Now()
					err := transfer(t.Context(), r.Client())

					limit := silentAfter + time.Minute + maxReconnectTimes[name]
					if took := time.Since(began); (err == nil) != (silentAfter > work) || took > limit {
						t.Errorf("after %v, of at most %v: %v", took, limit, err)
					}
				})
			})
		}
	}
}

func TestTransportIsSharedOnlyWhileItsSettingsStay(t *testing.T) {
	newLoginFixture(t)
	r := parseRemote(t, "--server https://a.test")
	type settings struct{ hasCA, isInsecure, usesProxy bool }
	seen := map[*outbound.Transport]bool{}

	for _, step := range []struct {
		name   string
		change func()
		want   settings
		isNew  bool
	}{
		{"the first request", func() {}, settings{usesProxy: true}, true},
		{"no change", func() {}, settings{usesProxy: true}, false},
		{"no verification", func() { r.Insecure = true }, settings{isInsecure: true, usesProxy: true}, true},
		{"verification again", func() { r.Insecure = false }, settings{usesProxy: true}, false},
		{"a CA", func() { r.CA = "ca.crt" }, settings{hasCA: true, usesProxy: true}, true},
		{"another CA", func() { r.CA = "other.crt" }, settings{hasCA: true, usesProxy: true}, true},
		{"the local node", func() { r.localAddress = "a.test" }, settings{hasCA: true}, true},
		{"no cache", func() { r.transports = nil }, settings{hasCA: true}, true},
	} {
		step.change()

		transport, err := r.obtainTransport()
		if err != nil {
			t.Fatalf("with %s, there is no transport: %v", step.name, err)
		}

		config := transport.TLSClientConfig
		got := settings{config.RootCAs != nil, config.InsecureSkipVerify, transport.Proxy != nil}
		if got != step.want || seen[transport] == step.isNew {
			t.Errorf("with %s, the transport has %+v, and is new: %t; want %+v and %t", step.name, got, !seen[transport], step.want, step.isNew)
		}
		if isShared := r.transports != nil; transport.DisableKeepAlives == isShared {
			t.Errorf("with %s, the transport keeps its connections: %t, want %t", step.name, !isShared, isShared)
		}
		seen[transport] = true
	}
}

func TestUnreadableCAGivesNoTransport(t *testing.T) {
	installService(t, map[string]string{})
	r := parseRemote(t, "--server https://a.test --ca missing.crt")

	for range 2 { // the failure must not leave a transport in the cache
		if transport, err := r.obtainTransport(); transport != nil || !errors.As(err, new(UsageError)) {
			t.Errorf("a missing CA gives a transport: %t, and %v; want only a usage error", transport != nil, err)
		}
	}
}

func TestTransportNoticesSilenceWithEitherProtocol(t *testing.T) {
	transport, err := new(Remote).newTransport()
	if err != nil {
		t.Fatal(err)
	}

	if !transport.ForceAttemptHTTP2 {
		t.Error("a new transport does not try HTTP/2, want it for its pings")
	}
	if got, want := transport.Dialer.AckTimeout, transport.HTTP2.SendPingTimeout+transport.HTTP2.PingTimeout; got != want {
		t.Errorf("a new transport waits %v for an acknowledgement, want %v as for a ping", got, want)
	}
}
