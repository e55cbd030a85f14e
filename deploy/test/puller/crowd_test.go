package main

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
	"github.com/flotilla-registry/flotilla/node/network"
)

const (
	defaultCrowds = "8,1,24,10"
	// maxSlowdown bounds the slowest pull, as a multiple of the link's time. Packet headers alone make it 1.045.
	maxSlowdown = 1.15
	// maxSlowdownWithOwners replaces it if several nodes own layers. They skip those, so the nodes want different layers at a time.
	maxSlowdownWithOwners = 1.5
	// maxSeedCopies bounds what the first node sends, as a multiple of the image.
	maxSeedCopies = 1.08
	// settleTime lets the elections, gossip and repairs of a new mesh end.
	settleTime = 15 * time.Second
)

// crowd is a mesh of whole nodes in simulated time. All but the first pull one image at the same instant.
type crowd struct {
	pullers, owners int
	mib, mbit       float64 // of the image, and per second on each link

	t     *testing.T
	nodes []*node.Node
	hosts []*simnet.Network
}

// TestCrowd runs the crowds in FLOTILLA_TEST_CROWDS, each given as PULLERS,OWNERS,MIB,MBIT. Every node stores the image,
// so "100,1,500,1000" needs 50 GiB in the temporary directory.
func TestCrowd(t *testing.T) {
	if testing.Short() {
		t.Skip("runs a mesh")
	}
	for spec := range strings.FieldsSeq(cmp.Or(os.Getenv("FLOTILLA_TEST_CROWDS"), defaultCrowds)) {
		t.Run(spec, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // limits bandwidth
				c := &crowd{t: t}
				_, err := fmt.Sscanf(spec, "%d,%d,%g,%g", &c.pullers, &c.owners, &c.mib, &c.mbit)
				if err != nil || min(c.pullers, c.owners) < 1 || min(c.mib, c.mbit) <= 0 {
					t.Fatalf("%q is not four positive numbers, PULLERS,OWNERS,MIB,MBIT", spec)
				}
				c.startNodes()
				c.pushImage()
				time.Sleep(settleTime)
				c.measurePulls()
			})
		})
	}
}

func (c *crowd) startNodes() {
	const anyPort = "127.0.0.1:0"
	dir := c.t.TempDir()
	c.t.Cleanup(func() {
		var stopping sync.WaitGroup
		for _, n := range c.nodes {
			stopping.Go(n.Stop)
		}
		stopping.Wait()
	})
	for i := range c.pullers + 1 {
		name := fmt.Sprint("n", i)
		host := simnet.Of(c.t).Host(name)
		host.SetSourceAddress(netip.AddrFrom4([4]byte{127, 1, byte(i >> 8), byte(i)})) // a node limits the handshakes of each address
		cfg := node.Config{
			Name: name, Data: filepath.Join(dir, name), Listen: anyPort, PeerListen: anyPort, GossipListen: anyPort,
			Replicas: min(c.owners, 3), Network: network.New(host),
		}
		if i < c.owners {
			cfg.Weight = 1
		}
		if i > 0 {
			cfg.Join = []string{c.nodes[0].GossipAddr()}
			cfg.SecretFile = filepath.Join(dir, "n0", "mesh.secret")
		}
		n, err := node.Start(c.t.Context(), cfg)
		c.check(err)
		c.nodes = append(c.nodes, n)
		c.hosts = append(c.hosts, host)
		if i == 0 {
			c.check(n.AwaitReady(c.t.Context()))
		}
	}
	for _, n := range c.nodes {
		c.check(n.AwaitReady(c.t.Context()))
	}
}

// pushImage pushes twelve layers in the proportions of an application on a language's base image: the system, tools,
// compilers, the runtime, dependencies and code, with tiny layers between them.
func (c *crowd) pushImage() {
	m := v1.Manifest{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: v1.MediaTypeImageManifest}
	m.Config = c.pushBlob(v1.MediaTypeImageConfig, []byte(`{"architecture":"amd64","os":"linux"}`))
	for _, percent := range []float64{9.5, 4.6, 12.3, 40.3, 0.001, 10.4, 0.25, 0.001, 0.048, 19.6, 2.9, 0.1} {
		layer := make([]byte, int(c.mib*(1<<20)*percent/100))
		rand.Read(layer)
		m.Layers = append(m.Layers, c.pushBlob(v1.MediaTypeImageLayer, layer))
	}
	body, err := json.Marshal(m)
	c.check(err)
	c.callSeed(http.MethodPut, "/v2/app/manifests/v1", m.MediaType, body)
}

func (c *crowd) pushBlob(mediaType string, blob []byte) v1.Descriptor {
	d := digest.FromBytes(blob)
	c.callSeed(http.MethodPost, "/v2/app/blobs/uploads/?digest="+d.String(), "application/octet-stream", blob)
	return v1.Descriptor{MediaType: mediaType, Digest: d, Size: int64(len(blob))}
}

func (c *crowd) measurePulls() {
	size := c.mib * (1 << 20)
	rate := c.mbit * 1e6
	blobsBefore := c.readSeedBlobBytes()
	for _, host := range c.hosts {
		host.SetBandwidth(rate, rate)
	}
	slowdowns := make([]float64, c.pullers)
	var pulling sync.WaitGroup
	for i, n := range c.nodes[1:] {
		pulling.Go(func() {
			p := &puller{client: *simnet.Of(c.t).Client(), repository: "http://" + n.Addr() + "/v2/app", start: time.Now()}
			if err := p.image(c.t.Context(), "v1", 3); err != nil {
				c.t.Errorf("pull at node %d: %v", i+1, err)
			}
			slowdowns[i] = time.Since(p.start).Seconds() / (8 * size / rate)
		})
	}
	pulling.Wait()
	slices.Sort(slowdowns)
	slowest := slowdowns[c.pullers-1]
	seed := c.hosts[0].Traffic()
	copies := func(bytes int64) float64 { return float64(bytes) / size }
	c.t.Logf("time / link's time: fastest %.3f, median %.3f, slowest %.3f", slowdowns[0], slowdowns[c.pullers/2], slowest)
	c.t.Logf("first node / image: sent %.3f = responses %.3f (blobs without headers %.3f) + Raft and requests %.3f + gossip %.3f; received %.3f",
		copies(seed.Sent()), copies(seed.Responses), copies(c.readSeedBlobBytes()-blobsBefore), copies(seed.Requests),
		copies(seed.Datagrams), copies(seed.Received))
	limit := maxSlowdown
	if c.owners > 1 {
		limit = maxSlowdownWithOwners
	}
	if slowest > limit {
		c.t.Errorf("the slowest pull took %.3f times the link's time, want at most %g", slowest, limit)
	}
	if copies(seed.Sent()) > maxSeedCopies {
		c.t.Errorf("the first node sent %.3f times the image, want at most %g", copies(seed.Sent()), maxSeedCopies)
	}
}

func (c *crowd) readSeedBlobBytes() int64 {
	_, value, _ := strings.Cut(c.callSeed(http.MethodGet, "/metrics", "", nil), "\nflotilla_peer_sent_bytes_total ")
	var sent float64
	_, err := fmt.Sscan(value, &sent)
	c.check(err)
	return int64(sent)
}

// callSeed sends a request to the first node, and returns the body of its successful response.
func (c *crowd) callSeed(method, path, contentType string, body []byte) string {
	req, err := http.NewRequestWithContext(c.t.Context(), method, "http://"+c.nodes[0].Addr()+path, bytes.NewReader(body))
	c.check(err)
	req.Header.Set("Content-Type", contentType)
	resp, err := simnet.Of(c.t).Client().Do(req)
	c.check(err)
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	c.check(err)
	if resp.StatusCode > http.StatusCreated {
		c.t.Fatalf("%s %s: %s: %s", method, path, resp.Status, answer)
	}
	return string(answer)
}

func (c *crowd) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}
