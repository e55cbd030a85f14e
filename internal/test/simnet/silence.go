package simnet

import (
	"crypto/tls"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Service is HTTPS servers on the hosts "first" and "second", behind one name.
type Service struct {
	URL    string
	CA     []byte // in PEM
	CAFile string
}

// StartService starts a Service that prefers protocol, which is "h2" or "http/1.1".
func (n *Network) StartService(protocol string, handler http.Handler) Service {
	n.t.Helper()
	const name = "example.com" // in the certificate of httptest
	s := Service{URL: "https://" + name, CAFile: filepath.Join(n.t.TempDir(), "ca.pem")}
	n.SetName(name, "198.51.100.1", "198.51.100.2")
	for host, ip := range map[string]string{"first": "198.51.100.1", "second": "198.51.100.2"} {
		n.Host(host).SetAddresses(ip)
		l, err := n.Host(host).Listen("tcp", ":443")
		if err != nil {
			n.t.Fatal(err)
		}
		server := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler, ErrorLog: log.New(io.Discard, "", 0)}}
		server.TLS = &tls.Config{NextProtos: []string{protocol, "http/1.1"}}
		server.StartTLS()
		n.t.Cleanup(func() { _ = server.Config.Close() })
		s.CA = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	}
	if err := os.WriteFile(s.CAFile, s.CA, 0o600); err != nil {
		n.t.Fatal(err)
	}
	return s
}

// nextAddressTimeout is the time in which every client must get past a silent address.
const nextAddressTimeout = 5 * time.Second

// CheckSilence tests a client against dropped packets at each stage of a request, with HTTP/1.1 and HTTP/2. newClient
// returns a function that sends one request from Of(t), which must end within timeout. Each answer has the given body.
func CheckSilence(t *testing.T, timeout time.Duration, body string, newClient func(*testing.T, Service) (send func() error)) {
	for stage, check := range map[string]func(*silenceCheck){
		"connect":   func(c *silenceCheck) { c.silenceAddresses(c.Hold) },
		"handshake": func(c *silenceCheck) { c.silenceAddresses(func(a, b string) { c.LimitPacketSize(a, b, 1000) }) },
		"lookup":    (*silenceCheck).silenceLookup,
		"idle":      (*silenceCheck).dropIdleConnection,
		"request":   (*silenceCheck).dropDuringRequest,
	} {
		for _, protocol := range []string{"http/1.1", "h2"} {
			t.Run(stage+" "+protocol, func(t *testing.T) {
				RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
					c := &silenceCheck{Network: Of(t), timeout: timeout, body: body, drops: make(chan struct{}, 1)}
					service := c.StartService(protocol, c)
					c.newClient = func() func() error { return newClient(t, service) }
					check(c)
				})
			})
		}
	}
}

// silenceCheck is one case of CheckSilence, and the handler of its service.
type silenceCheck struct {
	*Network
	timeout   time.Duration
	body      string
	newClient func() (send func() error)
	drops     chan struct{} // a value makes the next request lose its connection
}

func (c *silenceCheck) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	select {
	case <-c.drops:
		c.DropConnections("", "first")
	default:
	}
	_, _ = io.WriteString(w, c.body)
}

func (c *silenceCheck) sendWithin(limit time.Duration, send func() error) error {
	began := time.Now()
	err := send()
	took := time.Since(began).Round(100 * time.Millisecond)
	c.t.Logf("after %v: %v", took, err)
	if took > limit {
		c.t.Errorf("the request took more than %v", limit)
	}
	return err
}

func (c *silenceCheck) expectAnswer(send func() error) {
	if c.sendWithin(nextAddressTimeout, send) != nil {
		c.t.Error("the request failed, although a new connection works")
	}
}

func (c *silenceCheck) expectFailure(send func() error) {
	if c.sendWithin(c.timeout, send) == nil {
		c.t.Error("the request succeeded without a server")
	}
}

func (c *silenceCheck) silenceAddresses(silence func(a, b string)) {
	silence("", "first")
	c.expectAnswer(c.newClient())
	silence("", "second")
	c.expectFailure(c.newClient())
}

func (c *silenceCheck) silenceLookup() {
	c.SilenceDNS(true)
	c.expectFailure(c.newClient())
}

func (c *silenceCheck) dropIdleConnection() {
	send := c.newClient()
	c.expectAnswer(send)
	c.DropConnections("", "first")
	_ = c.sendWithin(c.timeout, send) // succeeds if the client retries, or keeps no connection
	c.expectAnswer(send)
}

func (c *silenceCheck) dropDuringRequest() {
	send := c.newClient()
	c.drops <- struct{}{}
	_ = c.sendWithin(c.timeout, send) // succeeds if the client retries
	c.expectAnswer(send)
}
