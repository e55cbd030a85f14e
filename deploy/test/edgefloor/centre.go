//go:build unix

package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"time"
)

const nodesPerCentre = 3

// centre owns the processes of three bare nodes, and the goroutines of their sites.
type centre struct {
	sites    int
	urls     []string
	operator *http.Transport
	reports  chan error // one for each report, or for the failure that ends a site
	cancel   func()
	running  sync.WaitGroup
}

func newTransport() *http.Transport {
	return &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true} // a bare node, on loopback
}

// start returns when every site is connected.
func (c *centre) start(ctx context.Context) error {
	ctx, c.cancel = context.WithCancel(ctx)
	c.operator, c.reports = newTransport(), make(chan error, c.sites)
	for range nodesPerCentre {
		if err := c.startNode(ctx); err != nil {
			return err
		}
	}
	for i := range c.sites {
		c.running.Go(func() { c.simulateSite(ctx, c.urls[i%nodesPerCentre]) })
		if err := <-c.reports; err != nil {
			return err
		}
	}
	return nil
}

func (c *centre) startNode(ctx context.Context) error {
	node := exec.CommandContext(ctx, os.Args[0], "serve")
	if _, err := node.StdinPipe(); err != nil { // ends the node if this process dies
		return err
	}
	out, err := node.StdoutPipe()
	if err != nil {
		return err
	}
	if err := node.Start(); err != nil {
		return err
	}
	var url string
	_, err = fmt.Fscanln(out, &url)
	c.urls = append(c.urls, url)
	c.running.Go(func() { _ = node.Wait() }) // stop kills it
	return err
}

func (c *centre) stop() {
	c.cancel()
	c.running.Wait()
}

// simulateSite reports and polls in turns, over a connection of its own, until a request fails.
func (c *centre) simulateSite(ctx context.Context, url string) {
	transport, report := newTransport(), make([]byte, messageSize)
	var err error
	for version := 0; err == nil; version++ {
		if _, err = call(ctx, transport, http.MethodPut, url+"/report", report); err == nil {
			c.reports <- nil
			_, err = call(ctx, transport, http.MethodGet, url+"/list/"+strconv.Itoa(version), nil)
		}
	}
	select {
	case c.reports <- err:
	case <-ctx.Done():
	}
}

// measureChange returns the CPU time that the nodes use until all sites have reported a change.
func (c *centre) measureChange(ctx context.Context) (time.Duration, error) {
	before, err := c.readCPU(ctx)
	for i := 0; i < nodesPerCentre && err == nil; i++ {
		_, err = call(ctx, c.operator, http.MethodPost, c.urls[i]+"/change", nil)
	}
	for i := 0; i < c.sites && err == nil; i++ {
		select {
		case err = <-c.reports:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if err != nil {
		return 0, err
	}
	time.Sleep(50 * time.Millisecond) // for the last polls to arrive
	after, err := c.readCPU(ctx)
	return after - before, err
}

func (c *centre) readCPU(ctx context.Context) (sum time.Duration, err error) {
	for _, url := range c.urls {
		body, err := call(ctx, c.operator, http.MethodGet, url+"/cpu", nil)
		if err != nil {
			return 0, err
		}
		nanoseconds, err := strconv.ParseInt(string(body), 10, 64)
		if err != nil {
			return 0, err
		}
		sum += time.Duration(nanoseconds)
	}
	return sum, nil
}

func call(ctx context.Context, transport *http.Transport, method, url string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	return io.ReadAll(resp.Body)
}
