package api_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestProbe(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		readReceipt := func(n *node) string {
			var list admin.RegistryList
			if err := json.Unmarshal([]byte(n.do(t, "GET", "/flotilla/v1/registries", nil, "").want(t, 200, nil).body), &list); err != nil {
				t.Fatal(err)
			}
			return list.ProbeReceipt
		}
		n := newNode(t, nil)
		receipt, path := readReceipt(n), "/v2/"+admin.ProbeRepository+"/manifests/"
		n.do(t, "HEAD", path+admin.ProbeTagPrefix+strings.Repeat("A", 26)+"?ns=docker.io", nil, "").
			want(t, 200, head{"Docker-Content-Digest": receipt, "Content-Length": "2"})
		other := newNode(t, func(_ *api.Config, c *metadata.Cluster) { c.ID = "5" + c.ID[1:] })
		if receipt == "" || digest.Digest(receipt).Validate() == nil || receipt == readReceipt(other) {
			t.Errorf("the receipt %q is a digest, or not this mesh's own", receipt)
		}
		d := n.pushImage(t, admin.ProbeRepository, "app", "v1") // the name is not reserved
		n.do(t, "HEAD", path+"v1", nil, "").want(t, 200, head{"Docker-Content-Digest": d.String()})
	})
}
