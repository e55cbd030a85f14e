//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing/iotest"
)

func (d drawer) drawDeltaBundle() step {
	kind := []string{"flushed-", "similar-"}[len(d.images)%2]
	s := step{repo: d.pickRepo(), tag: d.pickTag(), image: fmt.Sprint(kind, len(d.images)+1), at: "ship"}
	return d.noteImage(s.repo, s)
}

// carryDeltaBundle brings an image to the ship, and then the step's image, which resembles it, in a bundle with deltas.
func (w *world) carryDeltaBundle(ctx context.Context, s step) error {
	kind, _, _ := strings.Cut(s.image, "-")
	for _, release := range []struct{ image, how string }{{kind + "-base", ""}, {s.image, "deltas"}} {
		s.how = release.how
		if err := w.pushRelease(ctx, s, buildImage(release.image)); err != nil {
			return err
		}
		if err := w.carryBundle(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func (d drawer) drawBrokenPush() step {
	s := step{repo: d.pickRepo(), tag: d.pickTag(), image: fmt.Sprint("medium-", len(d.images)+1), at: d.pickNode()}
	return d.noteImage(s.repo, s)
}

// pushAfterBrokenChunk pushes an image whose top layer breaks off halfway, and is then sent again from its start.
func (w *world) pushAfterBrokenChunk(ctx context.Context, s step) error {
	i, c := buildImage(s.image), w.nodeAt(s.at).registry
	top := i.blobs[len(i.blobs)-1]
	w.noteSent(s.repo, i)
	upload, err := c.sendChunk(ctx, http.MethodPost, c.url+"/v2/"+s.repo+"/blobs/uploads/", nil, 0)
	if err != nil {
		return err
	}
	half := io.MultiReader(bytes.NewReader(top.body[:top.Size/2]), iotest.ErrReader(io.ErrClosedPipe))
	_, _ = c.sendChunk(ctx, http.MethodPatch, upload, half, top.Size) // fails on purpose
	if upload, err = c.sendChunk(ctx, http.MethodPatch, upload, bytes.NewReader(top.body), top.Size); err != nil {
		return err
	}
	_, err = c.sendChunk(ctx, http.MethodPut, upload+"?digest="+top.Digest.String(), nil, 0)
	return cmp.Or(err, w.pushImage(ctx, s))
}

// sendChunk sends a request of an upload, with its first size bytes, and returns the URL at which that continues.
func (c registryClient) sendChunk(ctx context.Context, method, url string, body io.Reader, size int64) (string, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, body)
	if err != nil {
		return "", err
	}
	req.ContentLength = size
	if size > 0 {
		req.Header.Set("Content-Range", fmt.Sprintf("0-%d", size-1))
	}
	if c.account != "" {
		req.SetBasicAuth(c.account, c.password)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	location, err := resp.Location()
	if err != nil || resp.StatusCode >= 300 {
		return "", statusError{resp.StatusCode, method + " of an upload"}
	}
	return location.String(), nil
}
