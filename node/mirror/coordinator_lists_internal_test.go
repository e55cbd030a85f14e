package mirror

import (
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

func TestListCacheIsBoundedInBytes(t *testing.T) {
	t.Parallel()
	const annotationBytes = 1 << 20
	list := lookupResult{Referrers: []v1.Descriptor{{Annotations: map[string]string{"a": strings.Repeat("x", annotationBytes)}}}}
	var cache ttlCache[int, lookupResult]
	for i := range maxCachedLists {
		cache.putSized(i, list, estimateListBytes(list), time.Hour)
		cache.putSized(i, list, estimateListBytes(list), time.Hour) // a replaced entry counts once
		if _, ok := cache.get(i); !ok {
			t.Fatalf("list %d was not cached", i)
		}
	}
	if held := len(cache.entries) * annotationBytes; held > maxCacheBytes || held < maxCacheBytes*3/4 {
		t.Errorf("the cache holds %d bytes", held)
	}
}
