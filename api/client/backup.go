package client

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	backupPath  = apiPrefix + "/backup"
	restorePath = apiPrefix + "/restore"
)

// Backup returns a tar archive of the metadata, and optionally of the blobs. The caller
// closes it. The metadata is the last entry, so an archive without it is incomplete. The
// transfer may take as long as it advances.
func (c *Client) Backup(ctx context.Context, withBlobs bool) (io.ReadCloser, error) {
	return c.requestBackup(ctx, url.Values{}, withBlobs, nil)
}

// BackupBestEffort is like Backup, but needs no leader and continues after a blob that cannot
// be read. The archive's admin.BackupReport says what it lacks. known may be nil; it has a line
// "DIGEST SIZE" for each blob to omit, in the order of the digests. Without a leader, the node demands the
// mesh's secret.
func (c *Client) BackupBestEffort(ctx context.Context, withBlobs bool, known io.Reader) (io.ReadCloser, error) {
	return c.requestBackup(ctx, url.Values{"best-effort": {""}}, withBlobs, known)
}

// BackupUnconfirmed is like BackupBestEffort, but the backup counts as the mesh's last one only after
// ConfirmBackup.
func (c *Client) BackupUnconfirmed(ctx context.Context, withBlobs bool, known io.Reader) (io.ReadCloser, error) {
	return c.requestBackup(ctx, url.Values{"best-effort": {""}, "unconfirmed": {""}}, withBlobs, known)
}

func (c *Client) requestBackup(ctx context.Context, query url.Values, withBlobs bool, known io.Reader) (io.ReadCloser, error) {
	query.Set("blobs", strconv.FormatBool(withBlobs))
	return c.callStream(ctx, request{method: http.MethodPost, path: backupPath, query: query, body: known, isResumable: true})
}

// ConfirmBackup tells any node that a current and complete backup is stored.
func (c *Client) ConfirmBackup(ctx context.Context, withBlobs bool) error {
	query := boolFlagQuery("blobs", withBlobs)
	return c.callNoResult(ctx, request{method: http.MethodPost, path: backupPath + "/confirm", query: query})
}

// Restore loads an archive from Backup into a mesh that has no repositories. It replaces
// the accounts too, so the client's own may stop working. The transfer may take as long as it advances.
func (c *Client) Restore(ctx context.Context, archive io.Reader) (admin.Restored, error) {
	return c.restore(ctx, archive, false)
}

// RestoreBestEffort is like Restore, but accepts an archive that lacks blobs, and skips
// damaged ones. A truncated archive is still refused.
func (c *Client) RestoreBestEffort(ctx context.Context, archive io.Reader) (admin.Restored, error) {
	return c.restore(ctx, archive, true)
}

func (c *Client) restore(ctx context.Context, archive io.Reader, isBestEffort bool) (restored admin.Restored, _ error) {
	body, err := c.callStream(ctx, request{
		method: http.MethodPost, path: restorePath, query: boolFlagQuery("best-effort", isBestEffort),
		body: io.NopCloser(archive), waitsForCopies: true, isResumable: true,
	})
	if err != nil {
		return restored, err
	}
	defer body.Close()
	if json.NewDecoder(io.LimitReader(body, maxResponseSize)).Decode(&restored) != nil {
		return restored, c.notFlotillaError()
	}
	return restored, nil
}

// ExistingTags returns the tags that a restore of repo would find, or an error if repo cannot
// be restored.
func (c *Client) ExistingTags(ctx context.Context, repo string) (all []admin.ExistingTag, _ error) {
	for query := (url.Values{"repo": {repo}}); ; {
		page, err := callJSON[admin.ExistingTags](ctx, c, request{method: http.MethodGet, path: restorePath + "/tags", query: query})
		all = append(all, page.Tags...)
		if err != nil || !page.More || len(page.Tags) == 0 {
			return all, err
		}
		query.Set("last", page.Tags[len(page.Tags)-1].Tag)
	}
}

// RestoreBlob stores content as the blob d of repo. The transfer may take as long as it advances.
func (c *Client) RestoreBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error {
	query := url.Values{"repo": {repo}, "digest": {d.String()}}
	return c.callTransfer(ctx, request{method: http.MethodPut, path: restorePath + "/blob", query: query, body: io.NopCloser(content), isResumable: true})
}

// RelinkBlob is like RestoreBlob, with the bytes that the mesh still has. It fails if no
// reachable member has them.
func (c *Client) RelinkBlob(ctx context.Context, repo string, d digest.Digest) error {
	query := url.Values{"repo": {repo}, "digest": {d.String()}}
	return c.callTransfer(ctx, request{method: http.MethodPost, path: restorePath + "/blob", query: query})
}

// RestoredManifest is a manifest for RestoreManifest.
type RestoredManifest struct {
	Digest    digest.Digest
	MediaType string
	Body      []byte
	Tag       string // optional
	// Overwrite allows Tag to move, unless it is immutable. A tag that may not move gives
	// status 409.
	Overwrite bool
	// TagSet is when Tag was first pushed; zero if that is not known.
	TagSet time.Time
}

// RestoreManifest stores a manifest in repo, which must have its blobs.
func (c *Client) RestoreManifest(ctx context.Context, repo string, m RestoredManifest) error {
	query := nonEmptyQuery(map[string]string{"repo": repo, "ref": m.Digest.String(), "tag": m.Tag})
	if m.Overwrite {
		query.Set("overwrite", "")
	}
	if !m.TagSet.IsZero() {
		query.Set("set", m.TagSet.UTC().Format(time.RFC3339Nano))
	}
	return c.callTransfer(ctx, request{
		method: http.MethodPut, path: restorePath + "/manifest", query: query, body: bytes.NewReader(m.Body), contentType: m.MediaType,
	})
}

// RestoreTagStack tells a restored tag of repo its earlier images, so that a recall finds them.
func (c *Client) RestoreTagStack(ctx context.Context, repo string, stack admin.RestoredTagStack) error {
	query := nonEmptyQuery(map[string]string{"repo": repo})
	return c.callTransfer(ctx, request{method: http.MethodPut, path: restorePath + "/tags", query: query, json: stack})
}

// callTransfer sends a request that may wait for blobs to be copied, and whose response
// has no body.
func (c *Client) callTransfer(ctx context.Context, r request) error {
	r.waitsForCopies = true
	body, err := c.callStream(ctx, r)
	if err != nil {
		return err
	}
	return body.Close()
}
