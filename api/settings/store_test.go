package settings_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
)

var errInjected = errors.New("injected failure")

// recordingStore is a memoryStore that records its calls, and fails them on request.
type recordingStore struct {
	memoryStore
	calls []string // "sync", "list PREFIX" and "change"
	actor string   // of the last call of Change

	onSync      func()           // brings in the changes that this replica has missed
	failures    map[string]error // by call; each applies to all such calls
	failingCall int              // this call, counted from 1, fails with errInjected
	isLagging   bool             // some node has not applied a commit
}

// newStore returns a store with the given keys and values, in pairs. Each is at revision 1.
func newStore(pairs ...string) *recordingStore {
	s := &recordingStore{memoryStore: memoryStore{records: map[string]settings.Record{}, commits: 1}}
	for pair := range slices.Chunk(pairs, 2) {
		s.records[pair[0]] = settings.Record{Key: pair[0], Value: []byte(pair[1]), Revision: 1}
	}
	return s
}

func (s *recordingStore) recordCall(call string) error {
	s.calls = append(s.calls, call)
	if len(s.calls) == s.failingCall {
		return errInjected
	}
	return s.failures[call]
}

func (s *recordingStore) Sync(context.Context) error {
	if s.onSync != nil {
		s.onSync()
	}
	return s.recordCall("sync")
}

func (s *recordingStore) List(prefix string) ([]settings.Record, error) {
	if err := s.recordCall("list " + prefix); err != nil {
		return nil, err
	}
	return s.memoryStore.List(prefix)
}

func (s *recordingStore) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	s.actor = actor
	if err := s.recordCall("change"); err != nil {
		return false, err
	}
	everywhere, err := s.memoryStore.Change(ctx, actor, changes...)
	return everywhere && !s.isLagging, err
}

// write commits a value as another request would.
func (s *recordingStore) write(key, value string) {
	s.commits++
	s.records[key] = settings.Record{Key: key, Value: []byte(value), Revision: s.commits}
}

// countCalls returns how often the store has received call.
func (s *recordingStore) countCalls(call string) (count int) {
	for _, other := range s.calls {
		if other == call {
			count++
		}
	}
	return count
}

// content returns all settings in the form "key=value key=value".
func (s *recordingStore) content() string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(s.records)) {
		pairs = append(pairs, fmt.Sprintf("%s=%s", key, s.records[key].Value))
	}
	return strings.Join(pairs, " ")
}

func TestEmptyStoreTakesNoChange(t *testing.T) {
	_, err := settings.Update(t.Context(), settings.EmptyStore{}, "", stageValue("a", "1"))
	if !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("a commit to the empty store returns %v, want %v", err, errors.ErrUnsupported)
	}
	if everywhere, _ := (settings.EmptyStore{}).Change(t.Context(), ""); everywhere {
		t.Error("the empty store reports a refused change as applied everywhere, want false")
	}
}
