package cli

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/backoff"
	"github.com/flotilla-registry/flotilla/node/network"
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
