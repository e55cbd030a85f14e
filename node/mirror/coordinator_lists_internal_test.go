package mirror

import (
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

func TestListCacheIsBoundedInBytes(t *testing.T) {
	t.Parallel()
	const annotationBytes = 1 << 20
	list := lookupResult{Referrers: []v1.Descriptor{{Annotations: map[string]string{"a": strings.Repeat("x", annotationBytes)}}}}
	var cache work.Cache[int, lookupResult]
	for i := range maxCachedLists {
		cache.PutSized(i, list, estimateListBytes(list), time.Hour)
		cache.PutSized(i, list, estimateListBytes(list), time.Hour) // a replaced entry counts once
		if _, ok := cache.Get(i); !ok {
			t.Fatalf("list %d was not cached", i)
		}
	}
	if held := len(cache.Values()) * annotationBytes; held > work.MaxCacheBytes || held < work.MaxCacheBytes*3/4 {
		t.Errorf("the cache holds %d bytes", held)
	}
}
