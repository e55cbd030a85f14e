package node

import (
	"bytes"
	"net/http"
	"net/url"
	"testing"

	"github.com/opencontainers/go-digest"
)

// Behind a round-robin balancer, the node that gets a blob's bytes keeps them instead of forwarding them.
func TestUploadMovesToItsBytes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	c.awaitUp()
	location := func(a answer) string {
		u, err := url.Parse(a.header.Get("Location"))
		if err != nil {
			t.Fatal(err)
		}
		return u.RequestURI()
	}
	begin := func() string {
		return location(c.do(0, http.StatusAccepted, http.MethodPost, "/v2/app/blobs/uploads/", nil))
	}

	content := bytes.Repeat([]byte("put"), 400_000)
	c.do(1, http.StatusCreated, http.MethodPut, begin()+"?digest="+digest.FromBytes(content).String(), content)

	content = bytes.Repeat([]byte("patch"), 300_000)
	first := begin()
	next := location(c.do(1, http.StatusAccepted, http.MethodPatch, first, content))
	if s := c.nodes[1].blobs.Stats(); s.UploadsAdopted != 2 || s.UploadsForwarded != 0 {
		t.Errorf("%d uploads were adopted and %d requests forwarded", s.UploadsAdopted, s.UploadsForwarded)
	}
	if got := c.do(0, http.StatusNoContent, http.MethodGet, first, nil).header.Get("Range"); got != "0-1499999" {
		t.Errorf("the first location reports the range %s", got)
	}
	d := digest.FromBytes(content).String()
	c.do(0, http.StatusCreated, http.MethodPut, next+"?digest="+d, nil)
	if got := c.do(0, http.StatusOK, http.MethodGet, "/v2/app/blobs/"+d, nil); !bytes.Equal(got.body, content) {
		t.Error("the blob has other bytes")
	}
}
