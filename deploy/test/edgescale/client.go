package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	changingRepo = "pos/app-0"
	listedTag    = "stable"
	manifestType = "application/vnd.oci.image.manifest.v1+json"
	pullInterval = 100 * time.Millisecond
)

// client pushes and pulls at one node. It never retries, and each of its requests needs a new connection.
type client struct {
	http              *http.Client
	address, password string
}

func (s *simulation) newClient(address string) client {
	transport := &http.Transport{TLSClientConfig: s.tlsConfig.Clone(), DisableKeepAlives: true}
	return client{http: &http.Client{Transport: transport, Timeout: 30 * time.Second}, address: address, password: s.password}
}

func (c client) send(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "https://"+c.address+"/v2/"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.SetBasicAuth("root", c.password)
	req.Header.Set("Accept", manifestType)
	if method == http.MethodPut {
		req.Header.Set("Content-Type", manifestType)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	return readSuccess(resp)
}

func digestOf(content []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(content)) }

// pushImage pushes a new image of one small blob under listedTag, and returns its digest.
func (c client) pushImage(ctx context.Context, repo string) (string, error) {
	blob := []byte(rand.Text())
	if _, err := c.send(ctx, http.MethodPost, repo+"/blobs/uploads/?digest="+digestOf(blob), blob); err != nil {
		return "", err
	}
	manifest := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":"application/vnd.example","digest":%q,"size":%d},"layers":[]}`,
		manifestType, digestOf(blob), len(blob))
	_, err := c.send(ctx, http.MethodPut, repo+"/manifests/"+listedTag, manifest)
	return digestOf(manifest), err
}

func (c client) pullImage(ctx context.Context) error {
	body, err := c.send(ctx, http.MethodGet, changingRepo+"/manifests/"+listedTag, nil)
	if err != nil {
		return err
	}
	var manifest struct{ Config struct{ Digest string } }
	if err := json.Unmarshal(body, &manifest); err != nil {
		return err
	}
	blob, err := c.send(ctx, http.MethodGet, changingRepo+"/blobs/"+manifest.Config.Digest, nil)
	if err == nil && digestOf(blob) != manifest.Config.Digest {
		err = fmt.Errorf("the blob %s has other content", manifest.Config.Digest)
	}
	return err
}

// pullLoad is a set of clients that keep pulling.
type pullLoad struct {
	total, failed atomic.Int64
	isStopping    atomic.Bool
	running       sync.WaitGroup
}

// start adds a client, provided that its first pull succeeds.
func (l *pullLoad) start(ctx context.Context, c client) error {
	if err := c.pullImage(ctx); err != nil {
		return err
	}
	l.running.Go(func() {
		for ; !l.isStopping.Load(); time.Sleep(pullInterval) {
			l.total.Add(1)
			if err := c.pullImage(ctx); err != nil {
				l.failed.Add(1)
				log.Printf("a pull at %s failed: %v", c.address, err)
			}
		}
	})
	return nil
}

// stop lets the pulls in progress finish.
func (l *pullLoad) stop() {
	l.isStopping.Store(true)
	l.running.Wait()
}
