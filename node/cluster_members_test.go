package node

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/gossip"
)

// operate sends a request to node i as an operator.
func (c *cluster) operate(i, want int, method, path string, body ...byte) answer {
	c.t.Helper()
	return c.do(i, want, method, "/flotilla/v1/"+path, body, "Authorization", "Bearer "+c.token(time.Now()))
}

// token is an operator's, made at this time.
func (c *cluster) token(now time.Time) string {
	c.t.Helper()
	token, err := OperatorToken(filepath.Join(c.dir, "n0", "mesh.secret"), now)
	if err != nil {
		c.t.Fatal(err)
	}
	return token
}

// ending returns what Wait of node i comes to.
func (c *cluster) ending(i int) <-chan error {
	n, end := c.nodes[i], make(chan error, 1)
	go func() { end <- n.Wait(c.t.Context()) }()
	return end
}

// ended returns what came of ending.
func (c *cluster) ended(what string, end <-chan error) (err error) {
	c.t.Helper()
	select {
	case err = <-end:
	case <-time.After(patience):
		c.t.Fatalf("timed out: %s", what)
	}
	return err
}

// mustEnd starts a node with cfg, which must end by itself with an error that
// says want, in one line.
func (c *cluster) mustEnd(cfg Config, want string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	err := Run(ctx, cfg)
	if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
		c.t.Errorf("%s ends with %v, want one line that says %q", cfg.Name, err, want)
	}
}

// pulling pulls images through nodes in a loop until stop, which returns how
// often all went well and what did not.
func (c *cluster) pulling(images map[string]image, nodes ...int) (stop func() (rounds int, err error)) {
	ctx, cancel := context.WithCancel(c.t.Context())
	type result struct {
		rounds int
		err    error
	}
	results := make(chan result, 1)
	go func() {
		var r result
		for ; ctx.Err() == nil && r.err == nil; r.rounds++ {
			for repo, img := range images {
				for _, i := range nodes {
					if err := c.tryPull(i, repo, "v1", img); err != nil {
						r.err = fmt.Errorf("pull %s through node %d: %w", repo, i, err)
					}
				}
				time.Sleep(clientPause)
			}
		}
		results <- r
	}()
	return func() (int, error) {
		cancel()
		r := <-results
		return r.rounds, r.err
	}
}

func (c *cluster) awaitMembers(at, want int) {
	c.t.Helper()
	c.await(fmt.Sprintf("%d members", want), func() error {
		if n := len(c.nodes[at].catalog.Members()); n != want {
			return fmt.Errorf("%d members", n)
		}
		return nil
	})
}

func (c *cluster) awaitWritable(nodes ...int) {
	c.t.Helper()
	for _, i := range nodes {
		c.await("pushes at "+c.cfgs[i].Name, func() error { return c.nodes[i].Writable(c.t.Context()) })
	}
}

// exchangeImages pushes an image through each node, and pulls it through all others.
func (c *cluster) exchangeImages(repo string, nodes ...int) {
	c.t.Helper()
	for _, i := range nodes {
		img, tag := newImage(40<<10), fmt.Sprint("from-", i)
		c.await(fmt.Sprint("a push through node ", i), func() error { return c.tryPush(i, repo, tag, img) })
		for _, j := range nodes {
			c.await(fmt.Sprint("a pull through node ", j), func() error { return c.tryPull(j, repo, tag, img) })
		}
	}
}

// outsider gossips with these keys as a node with this UUID, and is no more than
// that.
func outsider(t *testing.T, id string, keys [][]byte) *gossip.Members {
	t.Helper()
	m, err := gossip.Start(t.Context(), gossip.Config{
		Network: networkOf(t),
		ID:      id, Meta: gossip.Meta{Name: "outsider", Zone: "default", Peer: "127.0.0.1:1"}, Bind: "127.0.0.1:0", Keys: keys,
		StatePath: filepath.Join(t.TempDir(), "peers.json"), Timing: gossip.Fast(), Log: testLog(t),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.Close() })
	return m
}
