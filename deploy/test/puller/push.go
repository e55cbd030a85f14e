package main

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"golang.org/x/sync/errgroup"
)

// parallelUploads is the default of Docker's max-concurrent-uploads.
const parallelUploads = 5

// pushRandomImage generates an image, pushes it, and returns the time of the push alone.
func (p *puller) pushRandomImage(ctx context.Context, tag string, sizes []int64, architectures []string) (time.Duration, error) {
	img, err := generateRandomImage(nil, sizes, p.baseLayers, architectures)
	if err != nil {
		return 0, err
	}
	start := time.Now()
	uploads, uploadCtx := errgroup.WithContext(ctx)
	uploads.SetLimit(parallelUploads)
	for _, blob := range img.blobs {
		uploads.Go(func() error { return p.uploadBlob(uploadCtx, blob) })
	}
	if err := uploads.Wait(); err != nil {
		return 0, err
	}
	for i, manifest := range img.manifests {
		reference := manifest.descriptor.Digest.String()
		if i == len(img.manifests)-1 {
			reference = tag
		}
		if _, err := p.send(ctx, http.MethodPut, p.repository+"/manifests/"+reference, manifest.descriptor.MediaType, manifest.body); err != nil {
			return 0, err
		}
	}
	if img.base.body != nil {
		_, err = p.send(ctx, http.MethodPut, p.repository+"/manifests/base", img.base.descriptor.MediaType, img.base.body)
	}
	return time.Since(start), err
}

// uploadBlob names the digest after the last byte, as Docker does, so a node cannot know the blob's owners while it receives.
func (p *puller) uploadBlob(ctx context.Context, blob payload) error {
	const contentType = "application/octet-stream"
	location, err := p.send(ctx, http.MethodPost, p.repository+"/blobs/uploads/", contentType, nil)
	if err != nil {
		return err
	}
	location, err = p.send(ctx, http.MethodPatch, location.String(), contentType, blob.body)
	if err != nil {
		return err
	}
	query := location.Query()
	query.Set("digest", blob.descriptor.Digest.String())
	location.RawQuery = query.Encode()
	_, err = p.send(ctx, http.MethodPut, location.String(), contentType, nil)
	return err
}

// send makes one request of a push, and returns the location in its response.
func (p *puller) send(ctx context.Context, method, target, contentType string, body []byte) (*url.URL, error) {
	req, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", contentType)
	resp, err := p.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusCreated && resp.StatusCode != http.StatusAccepted {
		return nil, fmt.Errorf("%s %s: %s", method, req.URL.Path, resp.Status)
	}
	return resp.Location()
}
