package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const bucketPath = apiPrefix + "/bucket"

// BucketStatus describes the mesh's bucket, and asks all members whether they can read it.
func (c *Client) BucketStatus(ctx context.Context) (admin.BucketStatus, error) {
	return callJSON[admin.BucketStatus](ctx, c, request{method: http.MethodGet, path: bucketPath})
}

// PollBucket is BucketStatus for a saver, which calls it every few seconds and saves when that is due.
func (c *Client) PollBucket(ctx context.Context, state admin.BucketSaverState) (admin.BucketStatus, error) {
	return callJSON[admin.BucketStatus](ctx, c, request{method: http.MethodGet, path: bucketPath, query: url.Values{"saver": {string(state)}}})
}

// BucketBlobs returns all blobs that the mesh counts as saved.
func (c *Client) BucketBlobs(ctx context.Context) (all []admin.BucketBlob, _ error) {
	query := url.Values{}
	for {
		page, err := callJSON[admin.BucketBlobList](ctx, c, request{method: http.MethodGet, path: bucketPath + "/blobs", query: query})
		if err != nil {
			return nil, err
		}
		all = append(all, page.Blobs...)
		if !page.More || len(page.Blobs) == 0 {
			return all, nil
		}
		query.Set("last", all[len(all)-1].Digest.String())
	}
}

// BeginBucketSave records the name of a snapshot before it is written, and ends any earlier save.
func (c *Client) BeginBucketSave(ctx context.Context, start admin.BucketSaveStart) (admin.BucketSave, error) {
	return callJSON[admin.BucketSave](ctx, c, request{method: http.MethodPost, path: bucketPath + "/saves", json: start})
}

// ContinueBucketSave reports a step of a save. The status is 409 if another has begun since.
func (c *Client) ContinueBucketSave(ctx context.Context, step admin.BucketSaveStep) error {
	return c.callNoResult(ctx, request{method: http.MethodPut, path: bucketPath + "/saves", json: step})
}

// CheckBucket returns bucket with its defaults, or an error unless the mesh could take it over. It changes nothing.
func (c *Client) CheckBucket(ctx context.Context, bucket admin.Bucket) (admin.Bucket, error) {
	return callJSON[admin.Bucket](ctx, c, request{method: http.MethodPost, path: bucketPath + "/check", json: bucket})
}
