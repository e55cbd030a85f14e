//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
)

// submitTagForm sets a new tag with the form of an image's page. With a second repository, it promotes the image.
func (w *world) submitTagForm(ctx context.Context, s step) error {
	i := buildImage(s.image)
	tagged := name{cmp.Or(s.to, s.repo), s.tag}
	path := "/tags/set?"
	query := url.Values{"repo": {tagged.repo}, "ref": {i.Digest.String()}, "tag": {s.tag}, "was": {""}}
	if s.to != "" {
		path = "/tags/promote?"
		query.Set("from", s.repo)
		for _, m := range w.sent[s.repo] { // signatures travel too
			w.noteSent(s.to, m)
		}
	}
	_, err := w.nodeAt(s.at).registry.send(ctx, http.MethodPost, path+query.Encode(), blob{})
	return w.recordTag(ctx, s.action, tagged, i, err)
}
