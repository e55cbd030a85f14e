package oci_test

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// distantStore is a walkStore whose loads take a second.
type distantStore struct {
	*walkStore
	started, running atomic.Int32
}

func (s *distantStore) load(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
	s.started.Add(1)
	s.running.Add(1)
	defer s.running.Add(-1)
	select {
	case <-time.After(time.Second):
		return s.walkStore.load(ctx, d)
	case <-ctx.Done():
		return oci.Manifest{}, nil, ctx.Err()
	}
}

func (s *distantStore) imageEntries(prefix string, n int) (entries []string) {
	for i := range n {
		entries = append(entries, indexEntry(oci.TypeImage, s.image(fmt.Sprint(prefix, i)), ""))
	}
	return entries
}

func TestWalkAheadVisitsLikeWalkInFewerRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &distantStore{walkStore: newWalkStore()}
		inner := indexEntry(oci.TypeIndex, s.index("inner", s.imageEntries("inner", 3)...), "")
		gone := indexEntry(oci.TypeImage, s.named("gone"), "")
		root := s.index("root", append([]string{gone, inner}, s.imageEntries("image", 20)...)...)
		var want, got []oci.Visit
		for v := range oci.Walk(t.Context(), root, s.walkStore.load, oci.WalkFilter{}) {
			want = append(want, v)
		}

		began := time.Now()
		for v := range oci.WalkAhead(t.Context(), root, s.load, oci.WalkFilter{}) {
			got = append(got, v)
		}

		if !reflect.DeepEqual(got, want) {
			t.Errorf("WalkAhead visits %v, and Walk %v", got, want)
		}
		if took := time.Since(began); took != 3*time.Second || int(s.started.Load()) != len(want) {
			t.Errorf("%d loads took %s, want %d in one round trip for each of three levels", s.started.Load(), took, len(want))
		}
	})
}

func TestWalkAheadIsBoundedAndEndsWithItsCaller(t *testing.T) {
	for size, want := range map[string]int32{"1": 34, "400000": 4, "4000000": 2} {
		synctest.Test(t, func(t *testing.T) {
			s := &distantStore{walkStore: newWalkStore()}
			entries := append([]string{indexEntry(oci.TypeImage, s.named("broken"), "")}, s.imageEntries("image", 100)...)
			root := s.index("root", strings.ReplaceAll(strings.Join(entries, ","), `"size":1`, `"size":`+size))

			for _, err := range oci.WalkAhead(t.Context(), root, s.load, oci.WalkFilter{}) {
				if err != nil {
					break
				}
			}

			if started, running := s.started.Load(), s.running.Load(); started != want || running != 0 {
				t.Errorf("with manifests of %s bytes, %d loads began and %d still run, want %d and none", size, started, running, want)
			}
		})
	}
}
