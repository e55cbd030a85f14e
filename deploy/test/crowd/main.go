// Command crowd sends many requests at once for overload.sh: slow downloads of a blob, or large manifests.
//
// When all have their status, it prints one line with the counts. It then keeps the load up until it is
// terminated. It fails if a request gets neither a success nor 429 with Retry-After, or if none succeeds.
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// streamsPerConn is how many requests share an HTTP/2 connection, as the layers of one image do.
const streamsPerConn = 4

type crowd struct {
	url             string
	manifest        []byte // nil for downloads
	served, refused atomic.Int64
}

func main() {
	count := flag.Int("n", 5000, "number of requests")
	usesHTTP2 := flag.Bool("http2", false, "use HTTP/2")
	valueSize := flag.Int("manifest", -1, "push manifests of 4 MB, whose annotations have so many bytes each")
	flag.Parse()
	c := crowd{url: flag.Arg(0)}
	if *valueSize >= 0 {
		c.manifest = buildManifest(*valueSize)
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var answered, running sync.WaitGroup
	var client *http.Client
	start := newBurst(*count)
	for i := range *count {
		if i%streamsPerConn == 0 {
			client = newClient(*usesHTTP2, start)
		}
		own := client
		answered.Add(1)
		onAnswer := sync.OnceFunc(answered.Done)
		running.Go(func() {
			defer onAnswer()
			if err := c.runClient(ctx, own, onAnswer); ctx.Err() == nil {
				log.Fatal(err)
			}
		})
	}
	answered.Wait()
	// The node may still be working for the previous crowd of this account, so a retry may be the first success.
	for deadline := time.Now().Add(30 * time.Second); c.served.Load() == 0; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Fatal("no request was served")
		}
	}
	fmt.Printf("%d served, %d refused\n", c.served.Load(), c.refused.Load())
	running.Wait()
}

func newClient(usesHTTP2 bool, start *burst) *http.Client {
	transport := &http.Transport{
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true}, // the check's own nodes, on loopback
		ForceAttemptHTTP2: usesHTTP2,
		HTTP2:             &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10},
	}
	if usesHTTP2 {
		transport.MaxConnsPerHost = 1
	} else {
		transport.DialContext = start.dial
	}
	return &http.Client{Transport: transport}
}

// buildManifest returns an index of 4 MB. The shorter its annotations, the more memory it takes when parsed.
func buildManifest(valueSize int) []byte {
	body := []byte(`{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[],"annotations":{`)
	for i := 0; len(body) < 4_000_000; i++ {
		body = fmt.Appendf(body, `"%x":"%*s",`, i, valueSize, "")
	}
	return append(body, `"last":""}}`...)
}

// runClient repeats one client's request until it fails or ctx ends. It calls onAnswer for each status.
func (c *crowd) runClient(ctx context.Context, client *http.Client, onAnswer func()) error {
	method, pause := http.MethodGet, time.Hour // the admitted downloads keep the node full
	if c.manifest != nil {
		method = http.MethodPut
		pause = 5 * time.Second
	}
	for {
		req, err := http.NewRequestWithContext(ctx, method, c.url, bytes.NewReader(c.manifest))
		if err != nil {
			return err
		}
		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		switch {
		case resp.StatusCode/100 == 2:
			c.served.Add(1)
		case resp.StatusCode == http.StatusTooManyRequests && resp.Header.Get("Retry-After") != "":
			c.refused.Add(1)
		default:
			return errors.New(resp.Status)
		}
		onAnswer()
		if err := readSlowly(ctx, resp.Body); err != nil {
			return err
		}
		sleep(ctx, pause)
	}
}

// readSlowly reads 8 KiB a second, and closes body.
func readSlowly(ctx context.Context, body io.ReadCloser) error {
	defer body.Close()
	for {
		if _, err := io.CopyN(io.Discard, body, 8<<10); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		sleep(ctx, time.Second)
	}
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
