package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Pusher pushes images with the rights of a Client. An account, or a client without credentials, uses
// the registry API. That API accepts no operator token, so its holder uses the routes that restore a
// repository.
type Pusher struct {
	client     *Client
	isOperator bool
}

// Pusher returns a Pusher with the client's credentials.
func (c *Client) Pusher() *Pusher {
	if c.config.Token != nil {
		if _, err := c.config.Token(); err == nil {
			return &Pusher{client: c, isOperator: true}
		}
	}
	withoutToken := *c
	withoutToken.config.Token = nil
	return &Pusher{client: &withoutToken}
}

// ReuseBlob reports whether repo has the blob d, or could be given the mesh's copy. from is a
// repository that has it, or "".
func (p *Pusher) ReuseBlob(ctx context.Context, repo string, d digest.Digest, from string) (bool, error) {
	if p.isOperator {
		err := p.client.RelinkBlob(ctx, repo, d)
		if status := StatusCode(err); status == http.StatusNotFound || status == http.StatusServiceUnavailable || status == http.StatusBadRequest {
			return false, nil // an upload also replaces a copy that is unreachable or damaged
		}
		return err == nil, err
	}
	if from != "" {
		mount := request{method: http.MethodPost, path: "/v2/" + repo + "/blobs/uploads/", query: url.Values{"mount": {d.String()}, "from": {from}}}
		if err := p.client.callTransfer(ctx, mount); err != nil {
			return false, err
		}
	}
	err := p.client.callTransfer(ctx, request{method: http.MethodHead, path: "/v2/" + repo + "/blobs/" + d.String()})
	if refusal := (*HTTPError)(nil); errors.As(err, &refusal) {
		if refusal.StatusCode == http.StatusNotFound {
			return false, nil
		}
		// The response to a HEAD has no message, so a push that stores nothing asks for the reason.
		probe := request{method: http.MethodPost, path: "/v2/" + repo + "/blobs/uploads/", query: url.Values{"digest": {d.String()}}}
		if reason := p.client.callTransfer(ctx, probe); StatusCode(reason) != http.StatusBadRequest {
			return false, cmp.Or(reason, err)
		}
		return false, nil // the account may push, but not pull
	}
	return err == nil, err
}

// PushBlob stores content as the blob d of repo.
func (p *Pusher) PushBlob(ctx context.Context, repo string, d digest.Digest, content io.Reader) error {
	body := &failureRecorder{r: content}
	if p.isOperator {
		return body.preferBodyError(p.client.RestoreBlob(ctx, repo, d, body))
	}
	query := url.Values{"digest": {d.String()}}
	push := request{method: http.MethodPost, path: "/v2/" + repo + "/blobs/uploads/", query: query, body: body, isResumable: true}
	return body.preferBodyError(p.client.callTransfer(ctx, push))
}

// PushManifest stores a manifest in repo, and points tag at it unless that is empty.
func (p *Pusher) PushManifest(ctx context.Context, repo, tag, mediaType string, d digest.Digest, body []byte) error {
	if p.isOperator {
		err := p.client.RestoreManifest(ctx, repo, RestoredManifest{Digest: d, MediaType: mediaType, Body: body, Tag: tag, Overwrite: true})
		if refusal := (*Error)(nil); errors.As(err, &refusal) && refusal.StatusCode == http.StatusConflict {
			refusal.Message = "tag " + tag + " is immutable"
		}
		return err
	}
	return p.client.callTransfer(ctx, request{
		method: http.MethodPut, path: "/v2/" + repo + "/manifests/" + d.String(), query: nonEmptyQuery(map[string]string{"tag": tag}),
		body: bytes.NewReader(body), contentType: mediaType,
	})
}

// MaySetTagsAtOnce reports whether p may call SetTags. An account may be behind a proxy that passes only the registry API.
func (p *Pusher) MaySetTagsAtOnce() bool { return p.isOperator }

// SetTags is Client.SetTags.
func (p *Pusher) SetTags(ctx context.Context, batch admin.TagBatch) (admin.TagBatch, error) {
	return p.client.SetTags(ctx, batch)
}

// FetchManifest returns the manifest that tag names in repo, or nil if there is no such tag.
func (p *Pusher) FetchManifest(ctx context.Context, repo, tag string) (body []byte, err error) {
	if p.isOperator {
		body, err = p.fetchManifestAsOperator(ctx, repo, tag)
	} else {
		body, err = p.client.callBytes(ctx, request{method: http.MethodGet, path: "/v2/" + repo + "/manifests/" + tag})
	}
	if StatusCode(err) == http.StatusNotFound {
		return nil, nil
	}
	return body, err
}

func (p *Pusher) fetchManifestAsOperator(ctx context.Context, repo, tag string) ([]byte, error) {
	outline, err := p.client.Outline(ctx, repo, tag)
	if err != nil {
		return nil, err
	}
	content, err := p.client.OpenFile(ctx, repo, outline.Digest, outline.Digest)
	if err != nil {
		return nil, err
	}
	defer content.Close()
	return io.ReadAll(io.LimitReader(content, maxResponseSize))
}
