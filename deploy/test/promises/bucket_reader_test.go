//go:build linux && amd64

package promises

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node"
)

// bucketReader implements node.BucketReader with unsigned requests, because the real one is internal to the command.
type bucketReader struct {
	http *http.Client
	url  string
}

func newBucketReader(spec admin.Bucket) (node.BucketReader, error) {
	transport := &http.Transport{ResponseHeaderTimeout: 5 * time.Second}
	return bucketReader{&http.Client{Transport: transport}, spec.Endpoint + "/" + strings.TrimPrefix(spec.URL, "s3://") + "/"}, nil
}

// get returns the bytes of an object from off, and its whole size.
func (r bucketReader) get(ctx context.Context, key string, off int64) (_ io.ReadCloser, size int64, expires bool, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.url+key, nil)
	if err != nil {
		return nil, 0, false, err
	}
	req.Header.Set("Range", fmt.Sprintf("bytes=%d-", off))
	resp, err := r.http.Do(req)
	if err != nil {
		return nil, 0, false, err
	}
	if resp.StatusCode == http.StatusPartialContent {
		return resp.Body, off + resp.ContentLength, resp.Header.Get("X-Amz-Expiration") != "", nil
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusNotFound {
		return nil, 0, false, fs.ErrNotExist
	}
	return nil, 0, false, statusError{resp.StatusCode, key}
}

func (r bucketReader) ReadOwner(ctx context.Context) (mesh string, isBackup bool, _ error) {
	body, _, _, err := r.get(ctx, "flotilla-backup.json", 0)
	if err != nil {
		return "", false, err
	}
	defer body.Close()
	var marker struct{ Mesh string }
	err = json.NewDecoder(body).Decode(&marker)
	return marker.Mesh, false, err
}

func (r bucketReader) ProbeBlob(ctx context.Context, d digest.Digest, size int64) (stored int64, expires bool, _ error) {
	body, stored, expires, err := r.get(ctx, objectKey(d), max(0, size-1))
	if statusOf(err) == http.StatusRequestedRangeNotSatisfiable {
		return -1, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	defer body.Close()
	return stored, expires, errorOf(io.Copy(io.Discard, body))
}

func (r bucketReader) OpenBlob(ctx context.Context, d digest.Digest, off int64) (io.ReadCloser, int64, error) {
	body, size, _, err := r.get(ctx, objectKey(d), off)
	return body, size, err
}

// ListBlobs lets a move compare listings, as it does with the real reader.
func (r bucketReader) ListBlobs(ctx context.Context, visit func(d digest.Digest, size int64, isArchived bool)) error {
	server := registryClient{http: r.http, url: r.url}
	for token := ""; ; {
		body, err := server.send(ctx, http.MethodGet, "?list-type=2&prefix="+blobPrefix+"&continuation-token="+token, blob{})
		if err != nil {
			return err
		}
		var page struct {
			NextContinuationToken string
			Contents              []struct {
				Key  string
				Size int64
			}
		}
		if err := xml.Unmarshal(body, &page); err != nil {
			return err
		}

		for _, object := range page.Contents {
			visit(parseObjectKey(object.Key), object.Size, false)
		}
		token = page.NextContinuationToken
		if token == "" {
			return nil
		}
	}
}

func (r bucketReader) ProbeBlobIgnoring(ctx context.Context, d digest.Digest, size int64, _ []string) (int64, bool, error) {
	return r.ProbeBlob(ctx, d, size)
}

// FindNewestSnapshot takes every copy of a bucket for current.
func (bucketReader) FindNewestSnapshot(context.Context) (string, time.Time, error) {
	return "", time.Now(), nil
}
