package mesh

import (
	"net/url"
	"path"
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// FuzzUploadID: what a client writes as an id never becomes a host or a path
// but those of a member's uploads.
func FuzzUploadID(f *testing.F) {
	const member = "6fa459ea-ee8a-4ca4-894e-db77e160355e"
	for _, s := range []string{"", ".", "..", "a." + member, "../../x." + member, "a.b." + member, member, "a." + member + "/", "%2e." + member, "a.localhost"} {
		f.Add(s)
	}
	b := &Blobs{self: &peers.Self{ID: "here", Members: peerstest.Members{{ID: member}}}}
	f.Fuzz(func(t *testing.T, id string) {
		h, err := b.findUploadHome(oci.Upload{ID: id})
		if err != nil {
			return
		}
		u, err := url.Parse("https://" + h.node + "/uploads/" + url.PathEscape(h.ID))
		if err != nil || (!h.isLocal && u.Host != member) || path.Dir(path.Clean(u.Path)) != "/uploads" {
			t.Fatalf("%q leads to %v, %v", id, u, err)
		}
	})
}
