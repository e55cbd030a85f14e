package node

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestConcurrentPushesFillAQuotaExactly(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.applyDocument(`quotas: [{repositories: ["team/*"], bytes: 100KiB}]`)
		images := map[string]image{}
		for i := range 12 {
			path := fmt.Sprint("/v2/team/app", i)
			images[path] = newImage(40 << 10)
			for d, blob := range images[path].blobs {
				c.do(0, http.StatusCreated, http.MethodPost, path+"/blobs/uploads/?digest="+d.String(), blob)
			}
		}
		var accepted atomic.Int32
		var pushes sync.WaitGroup
		for path, img := range images {
			pushes.Go(func() {
				if a, err := c.try(0, http.MethodPut, path+"/manifests/v1", img.manifest, "Content-Type", v1.MediaTypeImageManifest); a.status == http.StatusCreated {
					accepted.Add(1)
				} else if a.status != http.StatusForbidden {
					t.Errorf("%d %s, %v", a.status, a.body, err)
				}
			})
		}
		pushes.Wait()
		if accepted.Load() != 2 {
			t.Errorf("%d images were accepted, and 2 fit", accepted.Load())
		}
	})
}
