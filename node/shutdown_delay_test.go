package node

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestNotice: a node that is told to stop serves new clients on while /readyz
// says 503, where clients have come and there is another node for them. It is not parallel,
// because it closes the connections of testClient.
func TestNotice(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.StopDelay = time.Hour })
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c.do(0, 200, "GET", "/v2/", nil)
		end := make(chan error, 1)
		go func() { end <- c.nodes[0].Wait(ctx) }()
		c.await("/readyz at 503", func() error {
			a, err := c.try(0, "GET", "/readyz", nil)
			if err == nil && a.status != 503 {
				err = errors.New("still ready")
			}
			return err
		})
		simnet.Of(t).Client().CloseIdleConnections() // the next client is a new one
		c.do(0, 202, "POST", "/v2/r/blobs/uploads/", nil)
		broken := errors.New("broken")
		c.nodes[0].fail(broken) // which does not wait
		if err := c.ended("the stop", end); !errors.Is(err, broken) {
			t.Errorf("ended with %v, want what broke", err)
		}

		go func() { end <- c.nodes[1].Wait(ctx) }()
		if err := c.ended("the stop of a node without clients", end); err != nil {
			t.Error(err)
		}
	})
}

// TestNoticeOfOne: where there is no other node, a stop does not wait.
func TestNoticeOfOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.StopDelay = time.Hour })
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		c.do(0, 200, "GET", "/v2/", nil)
		end := make(chan error, 1)
		go func() { end <- c.nodes[0].Wait(ctx) }()
		if err := c.ended("the stop of the only node", end); err != nil {
			t.Error(err)
		}
	})
}

// TestDelayBeforeLeaving: an idle node that has been drained reports that it is not ready while it is
// still a member, and so can serve the clients that keep coming.
func TestDelayBeforeLeaving(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.StopDelay, cfg.AlwaysDelayStop = time.Hour, true })
		if err := c.nodes[0].Drain(t.Context(), c.nodes[1].cfg.Name, true); err != nil {
			t.Fatal(err)
		}
		c.await("the delay", func() error {
			if c.nodes[1].Ready() == nil {
				return errors.New("still ready")
			}
			return nil
		})
		c.do(1, 200, "GET", "/v2/_catalog", nil)
		if members := c.nodes[0].catalog.Members(); len(members) != 2 {
			t.Errorf("%d members during the delay", len(members))
		}
	})
}
