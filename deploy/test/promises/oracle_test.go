//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// registryClient speaks the distribution protocol to one node. It must use no code of flotilla.
type registryClient struct {
	http              *http.Client
	url               string
	account, password string // empty at a mesh without accounts
	logsInToPull      bool
	token             string // a bearer token in place of the account
	forwardedFor      string // the address of another machine, for which a proxy sends the requests
}

// statusError is a response that is not a success.
type statusError struct {
	status int
	body   string
}

func (e statusError) Error() string { return fmt.Sprintf("%d %.300s", e.status, e.body) }

func (c registryClient) send(ctx context.Context, method, path string, content blob) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.url+path, bytes.NewReader(content.body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", v1.MediaTypeImageIndex+", "+v1.MediaTypeImageManifest)
	if strings.HasPrefix(path, "/tags/") { // the forms of the pages
		req.Header.Set("Accept", "text/html")
	}
	if content.MediaType != "" {
		req.Header.Set("Content-Type", content.MediaType)
	}
	if c.account != "" && (method != http.MethodGet || c.logsInToPull) { // anyone may pull, and the first login at a node is costly
		req.SetBasicAuth(c.account, c.password)
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	if c.forwardedFor != "" {
		req.Header.Set("X-Forwarded-For", c.forwardedFor)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= 300 {
		return nil, statusError{resp.StatusCode, string(bytes.TrimSpace(body))}
	}
	return body, err
}

// checkRefusesStrangers returns an error unless the node asks a client on another machine for a login.
func (c registryClient) checkRefusesStrangers(ctx context.Context) error {
	stranger := registryClient{http: c.http, url: c.url, forwardedFor: "192.0.2.1"}
	_, err := stranger.send(ctx, http.MethodGet, "/v2/unpinned/manifests/latest", blob{})
	if refusal, ok := errors.AsType[statusError](err); ok && refusal.status == http.StatusUnauthorized {
		return nil
	}
	return fmt.Errorf("a pull from another machine without a login got %v, want 401", err)
}

// push stores the image under the tag, or by digest. Like docker, it skips the blobs that the registry says it has.
func (c registryClient) push(ctx context.Context, repo, tag string, i image) error {
	for _, child := range i.children {
		if err := c.push(ctx, repo, "", child); err != nil {
			return err
		}
	}
	for _, b := range i.blobs {
		if _, err := c.send(ctx, http.MethodHead, "/v2/"+repo+"/blobs/"+b.Digest.String(), blob{}); err == nil {
			continue
		}
		b.MediaType = "application/octet-stream"
		if _, err := c.send(ctx, http.MethodPost, "/v2/"+repo+"/blobs/uploads/?digest="+b.Digest.String(), b); err != nil {
			return err
		}
	}
	_, err := c.send(ctx, http.MethodPut, "/v2/"+repo+"/manifests/"+cmp.Or(tag, i.Digest.String()), i.blob)
	return err
}

// name is a tag of a repository.
type name struct{ repo, tag string }

// target is a pull that must succeed.
type target struct {
	name                     // without a tag, the pull is by digest
	digest   digest.Digest   // "" accepts any image
	platform string          // the architecture to take from an index; "" takes all
	mustRun  bool            // an image that is not an index must be for platform too
	sparse   []digest.Digest // children and non-distributable layers that the image's source may lack
	subject  digest.Digest   // the manifest whose referrers must include this one
}

func (t target) String() string {
	if t.tag == "" {
		return fmt.Sprintf("%s@%.19s", t.repo, t.digest)
	}
	return t.repo + ":" + t.tag
}

// errWrongBytes marks content that does not match the digest by which it was requested. No retry excuses it.
var errWrongBytes = errors.New("the bytes have another digest")

// fetch downloads a manifest or a blob, and compares it with want.
func (c registryClient) fetch(ctx context.Context, path, tag string, want digest.Digest) ([]byte, error) {
	body, err := c.send(ctx, http.MethodGet, path+cmp.Or(tag, want.String()), blob{})
	switch got := digest.FromBytes(body); {
	case err != nil || want == "" || got == want:
		return body, err
	case tag != "":
		return nil, fmt.Errorf("the tag names %.19s instead of %.19s", got, want)
	}
	return nil, errWrongBytes
}

// manifest has the fields of an image manifest and of an index.
type manifest struct {
	Config    *v1.Descriptor
	Layers    []v1.Descriptor
	Manifests []v1.Descriptor
}

func decodeManifest(body []byte, err error) (m manifest, _ error) {
	if err == nil {
		err = json.Unmarshal(body, &m)
	}
	return m, err
}

// pull downloads all of the target, and checks every digest.
func (c registryClient) pull(ctx context.Context, t target) error {
	m, err := decodeManifest(c.fetch(ctx, "/v2/"+t.repo+"/manifests/", t.tag, t.digest))
	if err != nil {
		return fmt.Errorf("manifest: %w", err)
	}
	for _, child := range m.Manifests {
		architecture := cmp.Or(child.Platform, &v1.Platform{}).Architecture
		if (t.platform != "" && architecture != t.platform) || slices.Contains(t.sparse, child.Digest) {
			continue
		}
		if err := c.pull(ctx, target{name: name{repo: t.repo}, digest: child.Digest}); err != nil {
			return fmt.Errorf("%s: %w", architecture, err)
		}
	}
	if m.Config != nil {
		if err := c.pullBlobs(ctx, t, m); err != nil {
			return err
		}
	}
	return c.checkListedAsReferrer(ctx, t)
}

func (c registryClient) pullBlobs(ctx context.Context, t target, m manifest) error {
	var config v1.Platform
	body, err := c.fetch(ctx, "/v2/"+t.repo+"/blobs/", "", m.Config.Digest)
	if err = cmp.Or(err, json.Unmarshal(body, &config)); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	if t.mustRun && config.Architecture != "" && config.Architecture != t.platform {
		return fmt.Errorf("the image is for %s instead of %s", config.Architecture, t.platform)
	}
	for _, layer := range m.Layers {
		if slices.Contains(t.sparse, layer.Digest) {
			continue
		}
		if _, err := c.fetch(ctx, "/v2/"+t.repo+"/blobs/", "", layer.Digest); err != nil {
			return fmt.Errorf("layer %.19s (%s): %w", layer.Digest, strings.TrimPrefix(layer.MediaType, "application/vnd.oci.image.layer."), err)
		}
	}
	return nil
}

func (c registryClient) checkListedAsReferrer(ctx context.Context, t target) error {
	if t.subject == "" {
		return nil
	}
	list, err := decodeManifest(c.send(ctx, http.MethodGet, "/v2/"+t.repo+"/referrers/"+t.subject.String(), blob{}))
	if err != nil {
		return fmt.Errorf("referrers: %w", err)
	}
	if !slices.ContainsFunc(list.Manifests, func(d v1.Descriptor) bool { return d.Digest == t.digest }) {
		return fmt.Errorf("the referrers of %.19s lack it", t.subject)
	}
	return nil
}
