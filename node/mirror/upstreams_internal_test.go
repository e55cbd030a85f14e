package mirror

import (
	"context"
	"errors"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// behind is the metadata of a node that has just joined: it has the settings once it has caught up.
type behind struct {
	Catalog
	version uint64
}

func (b *behind) SettingsVersion() uint64 { return b.version }

func (b *behind) Settings(prefix string) ([]metadata.Setting, error) {
	if b.version == 0 {
		return nil, nil
	}
	return []metadata.Setting{{Key: prefix + "registry.example", Value: []byte(`{"host":"registry.example"}`)}}, nil
}

func (b *behind) Sync(context.Context) error {
	b.version++
	return nil
}

// TestAskedWhileBehind: a node that others take for the coordinator of an upstream, and that has not
// heard of it yet, says nothing of what the upstream lacks.
func TestAskedWhileBehind(t *testing.T) {
	m := New(Config{Catalog: &behind{}})
	defer m.Close()
	if _, name, err := m.upstreamForPeer(t.Context(), "registry.example/app"); name != "app" || err != nil {
		t.Errorf("%q, %v", name, err)
	}
	if _, _, err := m.upstreamForPeer(t.Context(), "other.example/app"); !errors.Is(err, oci.ErrNameUnknown) {
		t.Errorf("of no upstream: %v", err)
	}
}
