package space

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// growingRepos is a catalog whose repository number i holds i bytes.
type growingRepos int

func (n growingRepos) EachSpace(_ context.Context, _ metadata.Scope, _ func(string) bool, fn func(string, metadata.Space)) error {
	for i := range int(n) {
		fn(fmt.Sprint("r", i), metadata.Space{Bytes: int64(i), UntaggedImages: 1})
	}
	return nil
}

func TestSamplesOnlyOnDemandAndKeepsTheLargest(t *testing.T) {
	s := NewSampler(growingRepos(100), time.Hour, slog.New(slog.DiscardHandler))
	s.Refresh(t.Context())
	if got := s.Latest(); got != nil {
		t.Fatalf("sampled before anyone asked: %+v", got)
	}
	s.Refresh(t.Context())
	got := s.Latest()
	if got.Repositories != 100 || got.Total.Bytes != 4950 || got.Total.UntaggedImages != 100 || len(got.Largest) != maxLargest || got.Largest[0].Repository != "r99" {
		t.Errorf("got %+v", got)
	}
	s.Refresh(t.Context())
	if s.Latest() != got {
		t.Error("sampled again within the interval")
	}
}
