package main

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// applicationLayers are the sizes, in per cent, of an application on a language's base image: the system, tools,
// compilers, the runtime, dependencies and code, with tiny layers between them.
var applicationLayers = []float64{9.5, 4.6, 12.3, 40.3, 0.001, 10.4, 0.25, 0.001, 0.048, 19.6, 2.9, 0.1}

// crowd is a mesh of whole nodes in simulated time.
type crowd struct {
	crowdSpec
	t          *testing.T
	nodes      []*node.Node
	secretFile string
	hosts      []*simnet.Network // of the nodes, and then of the upstream
}

// startCrowd starts the nodes of spec, which end with the test.
func startCrowd(t *testing.T, spec crowdSpec) *crowd {
	const anyPort = "127.0.0.1:0"
	c := &crowd{crowdSpec: spec, t: t}
	dir := t.TempDir()
	c.secretFile = filepath.Join(dir, "n0", "mesh.secret")
	t.Cleanup(func() {
		var stopping sync.WaitGroup
		for _, n := range c.nodes {
			stopping.Go(n.Stop)
		}
		stopping.Wait()
	})
	for i := range c.pullers + 1 {
		name := fmt.Sprint("n", i)
		host := simnet.Of(t).Host(name)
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
			cfg.SecretFile = c.secretFile
		}
		n, err := node.Start(t.Context(), cfg)
		c.check(err)
		c.nodes = append(c.nodes, n)
		c.hosts = append(c.hosts, host)
		if i == 0 {
			c.check(n.AwaitReady(t.Context()))
		}
	}
	for _, n := range c.nodes {
		c.check(n.AwaitReady(t.Context()))
	}
	return c
}

func (c *crowd) isSlow(i int) bool { return c.variant == caseSlow && i == c.pullers/2 }

// limitBandwidth shapes the link of every host, and resets its traffic.
func (c *crowd) limitBandwidth() {
	for i, host := range c.hosts {
		rate := c.mbit * 1e6
		if c.isSlow(i) {
			rate /= 4
		}
		host.SetBandwidth(rate, rate)
	}
}

// image is the content of layers.
type image [][]byte

var imageConfig = []byte(`{"architecture":"amd64","os":"linux"}`)

func (c *crowd) generateImage(mib float64) (img image) {
	percents := applicationLayers
	if c.layers > 0 {
		percents = slices.Repeat([]float64{100 / float64(c.layers)}, c.layers)
	}
	for _, percent := range percents {
		layer := make([]byte, int(mib*(1<<20)*percent/100))
		rand.Read(layer)
		img = append(img, layer)
	}
	return img
}

func (c *crowd) encodeManifest(img image) []byte {
	describe := func(mediaType string, blob []byte) v1.Descriptor {
		return v1.Descriptor{MediaType: mediaType, Digest: digest.FromBytes(blob), Size: int64(len(blob))}
	}
	m := v1.Manifest{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: v1.MediaTypeImageManifest}
	m.Config = describe(v1.MediaTypeImageConfig, imageConfig)
	for _, layer := range img {
		m.Layers = append(m.Layers, describe(v1.MediaTypeImageLayer, layer))
	}
	body, err := json.Marshal(m)
	c.check(err)
	return body
}

// pushImage pushes img to the first node, with the tag v1.
func (c *crowd) pushImage(repository string, img image) {
	for _, blob := range append(image{imageConfig}, img...) {
		c.callSeed(http.MethodPost, repository+"/blobs/uploads/?digest="+digest.FromBytes(blob).String(), "application/octet-stream", blob)
	}
	c.callSeed(http.MethodPut, repository+"/manifests/v1", v1.MediaTypeImageManifest, c.encodeManifest(img))
}

// addUpstream starts a registry that has img with the tag v1, lets the mesh mirror it, and returns the repository's name.
func (c *crowd) addUpstream(img image) string {
	manifest := c.encodeManifest(img)
	contents := map[string][]byte{"v2": nil, "v1": manifest}
	for _, content := range append(image{manifest, imageConfig}, img...) {
		contents[digest.FromBytes(content).String()] = content
	}
	host := simnet.Of(c.t).Host("upstream")
	c.hosts = append(c.hosts, host)
	server := host.StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		content, exists := contents[path.Base(r.URL.Path)]
		if !exists {
			http.NotFound(w, r)
			return
		}
		if bytes.Equal(content, manifest) {
			w.Header().Set("Content-Type", v1.MediaTypeImageManifest)
			w.Header().Set("Docker-Content-Digest", digest.FromBytes(manifest).String())
		}
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(content))
	}))

	operator := client.New(client.Config{
		Server:     "http://" + c.nodes[0].Addr(),
		HTTPClient: simnet.Of(c.t).Client(),
		Token:      func() (string, error) { return node.OperatorToken(c.secretFile, time.Now()) },
	})
	_, err := operator.AddUpstream(c.t.Context(), admin.Upstream{Host: "up.example", URL: server.URL})
	c.check(err)
	return "up.example/app"
}

// pullImage pulls the tag v1 through node i.
func (c *crowd) pullImage(i int, repository string) {
	p := &puller{client: *simnet.Of(c.t).Client(), repository: "http://" + c.nodes[i].Addr() + "/v2/" + repository, start: time.Now()}
	if err := p.image(c.t.Context(), "v1", c.parallel); err != nil {
		c.t.Errorf("pull at node %d: %v", i, err)
	}
}

// callSeed sends a request for a path below /v2/ to the first node, which must succeed.
func (c *crowd) callSeed(method, path, contentType string, body []byte) {
	req, err := http.NewRequestWithContext(c.t.Context(), method, "http://"+c.nodes[0].Addr()+"/v2/"+path, bytes.NewReader(body))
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
}

func (c *crowd) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}
