package settings_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// recordingKind is a hookKind that hides passwords, and records its calls in the store, which can fail them.
type recordingKind struct {
	hookKind
	store *recordingStore
}

func newKind(store *recordingStore) recordingKind {
	return recordingKind{hookKind{settings.Table[hook]{Prefix: "h/", Noun: "hooks", Max: 5}}, store}
}

func (k recordingKind) List(p *settings.Plan) ([]hook, error) {
	hooks, err := k.hookKind.List(p)
	for i := range hooks {
		hooks[i].Password = ""
	}
	return hooks, errors.Join(err, k.store.recordCall("load"))
}

func (k recordingKind) Normalize(p *settings.Plan, h hook) (hook, error) {
	h, err := k.hookKind.Normalize(p, h)
	return h, errors.Join(err, k.store.recordCall("normalize "+h.Name))
}

func (k recordingKind) Put(ctx context.Context, p *settings.Plan, h hook) error {
	return errors.Join(k.hookKind.Put(ctx, p, h), k.store.recordCall("put "+h.Name))
}

func (k recordingKind) Delete(ctx context.Context, p *settings.Plan, h hook) error {
	return errors.Join(k.hookKind.Delete(ctx, p, h), k.store.recordCall("delete "+h.Name))
}

// newHookStore returns a store with the hooks a, b and c. Each has a password and a timeout of 1s.
func newHookStore() *recordingStore {
	var pairs []string
	for _, name := range []string{"a", "b", "c"} {
		pairs = append(pairs, "h/"+name, fmt.Sprintf(`{"Name":%q,"Timeout":1000000000,"Password":"hunter2"}`, name))
	}
	return newStore(pairs...)
}

// formatHooks returns the stored hooks in the form "{name timeout password}".
func formatHooks(t *testing.T, store *recordingStore) (text string) {
	t.Helper()
	rows, err := newKind(store).table.AllRows(&store.memoryStore)
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range rows {
		text += fmt.Sprint(row.Value)
	}
	return text
}

func newHookDocument(store *recordingStore) settings.Document {
	return settings.Document{Store: store, Sections: []settings.Section{settings.ListSection("hooks", newKind(store))}}
}

// hookOperations holds each way to change the hooks of newHookStore, with the hooks that it leaves. The actor is alice.
var hookOperations = map[string]struct {
	run  func(context.Context, *recordingStore) (settings.Result, error)
	want string
}{
	"Add": {
		func(ctx context.Context, s *recordingStore) (settings.Result, error) {
			return settings.Add(ctx, s, "alice", newKind(s), func(*settings.Plan) (hook, error) {
				return hook{Name: "B"}, s.recordCall("edit")
			})
		},
		"{a 1s hunter2}{b 0s }{c 1s hunter2}",
	},
	"Edit": {
		func(ctx context.Context, s *recordingStore) (settings.Result, error) {
			_, result, err := settings.Edit(ctx, s, "alice", newKind(s), func(*settings.Plan) (hook, error) {
				return hook{Name: "B"}, s.recordCall("edit")
			})
			return result, err
		},
		"{a 1s hunter2}{b 0s }{c 1s hunter2}",
	},
	"Delete": {
		func(ctx context.Context, s *recordingStore) (settings.Result, error) {
			return settings.Delete(ctx, s, "alice", newKind(s), hook{Name: "b"})
		},
		"{a 1s hunter2}{c 1s hunter2}",
	},
	"Apply": {
		func(ctx context.Context, s *recordingStore) (settings.Result, error) {
			const text = "hooks: [{name: a, timeout: 1s}, {name: B}, {name: d}]"
			_, result, err := newHookDocument(s).Apply(ctx, []byte(text), settings.ApplyOptions{Actor: "alice"})
			return result, err
		},
		"{a 1s hunter2}{b 0s }{d 0s }",
	},
}

func TestEachOperationCommitsOnceUnlessItIsADryRun(t *testing.T) {
	for name, op := range hookOperations {
		store := newHookStore()
		result, err := op.run(oci.WithDryRun(t.Context(), true), store)
		if commits := store.countCalls("change"); err != nil || commits != 0 {
			t.Errorf("a dry run of %s returns %+v, %v after %d commits; want none", name, result, err, commits)
		}

		result, err = op.run(t.Context(), store)
		if commits := store.countCalls("change"); err != nil || !result.Everywhere || commits != 1 || store.actor != "alice" {
			t.Errorf("%s returns %+v, %v after %d commits by %q; want one by alice, applied everywhere", name, result, err, commits, store.actor)
		}
		if got := formatHooks(t, store); got != op.want {
			t.Errorf("%s leaves %s, want %s", name, got, op.want)
		}
	}
}

func TestEachOperationCommitsNothingAfterAFailedStep(t *testing.T) {
	for name, op := range hookOperations {
		healthy := newHookStore()
		if _, err := op.run(t.Context(), healthy); err != nil {
			t.Fatalf("%s: %v", name, err)
		}

		for i, call := range healthy.calls {
			store := newHookStore()
			store.failingCall = i + 1
			want := store.content()
			if _, err := op.run(t.Context(), store); !errors.Is(err, errInjected) || store.content() != want {
				t.Errorf("%s with a failure of call %d (%s) returns %v and leaves %s; want the failure and no change", name, i+1, call, err, formatHooks(t, store))
			}
		}
	}
}

func TestListSectionDeletesFirstAndWritesOnlyChanges(t *testing.T) {
	store := newHookStore()
	const text = "hooks: [{name: e}, {name: D, timeout: 1s}, {name: b, timeout: 1s}, {name: d, timeout: 2s}]"
	changes, result, err := newHookDocument(store).Apply(t.Context(), []byte(text), settings.ApplyOptions{})
	if want := "- a 1s\n- c 1s\n+ d 2s\n+ e 0s\n"; changes != want || err != nil {
		t.Errorf("Apply returns %q, %v; want %q", changes, err, want)
	}
	if want := []string{"hooks[3] repeats hooks[1] and replaces it"}; !slices.Equal(result.Warnings, want) {
		t.Errorf("Apply warns %q, want %q", result.Warnings, want)
	}

	writes := slices.DeleteFunc(store.calls, func(call string) bool {
		return !strings.HasPrefix(call, "put") && !strings.HasPrefix(call, "delete")
	})
	if want := []string{"delete a", "delete c", "put e", "put d"}; !slices.Equal(writes, want) {
		t.Errorf("Apply stages %q, want %q", writes, want)
	}
	if got, want := formatHooks(t, store), "{b 1s hunter2}{d 2s }{e 0s }"; got != want {
		t.Errorf("Apply leaves %s, want %s", got, want)
	}
}

func TestListSectionLimitsAddedItemsBeforeItValidatesThem(t *testing.T) {
	for count, wantErr := range map[int]error{3 + 1000: nil, 3 + 1001: oci.ErrUnsupported} {
		store := newHookStore()
		text := "hooks:\n" + strings.Repeat("- name: a\n", count)
		_, _, err := newHookDocument(store).Apply(t.Context(), []byte(text), settings.ApplyOptions{})
		if !errors.Is(err, wantErr) {
			t.Errorf("applying %d entries over 3 returns %v, want %v", count, err, wantErr)
		}
		if want := "hooks: 1004 entries, but at most 1003"; wantErr != nil && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("applying %d entries over 3 returns %v, want a message with %q", count, err, want)
		}
		if validated := store.countCalls("normalize a"); wantErr != nil && validated > 0 {
			t.Errorf("applying %d entries over 3 validates %d, want none", count, validated)
		}
	}
}

func TestListSectionValidatesNothingForACancelledRequest(t *testing.T) {
	store := newHookStore()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, _, err := newHookDocument(store).Apply(ctx, []byte("hooks: [{name: a}]"), settings.ApplyOptions{})
	if !errors.Is(err, context.Canceled) || store.countCalls("normalize a") > 0 {
		t.Errorf("a cancelled Apply returns %v after the calls %q, want %v before any validation", err, store.calls, context.Canceled)
	}
}

func TestListSectionExportsItsItemsInOrder(t *testing.T) {
	store := newStore("h/1", `{"Name":"b"}`, "h/2", `{"Name":"a","Timeout":5,"Password":"hunter2"}`)
	got, err := settings.ListSection("hooks", newKind(store)).Export(settings.NewPlan(store))
	lines := []string{"a 5ns", "b 0s"}
	want := settings.Content{
		Value:    map[string][]hook{"hooks": {{Name: "a", Timeout: 5 * time.Nanosecond}, {Name: "b"}}},
		Lines:    lines,
		Revision: settings.RevisionOf(lines),
	}
	if fmt.Sprintf("%#v", got) != fmt.Sprintf("%#v", want) || err != nil {
		t.Errorf("Export returns %+v, %v; want %+v", got, err, want)
	}
}

// Operators keep revisions in their files, and the nodes of a mesh may run different versions.
func TestRevisionOfLinesStaysAsReleased(t *testing.T) {
	const want = "911169ddaaf1" // printf 'a\nb\n' | sha256sum
	if got := settings.RevisionOf([]string{"a", "b"}); got != want {
		t.Errorf("the revision of the lines a and b is %s, want %s", got, want)
	}
}

func TestLimitNamesTheFirstEntryBeyondIt(t *testing.T) {
	text := "hooks: [{name: u}, {name: v}, {name: w}, {name: x}, {name: y}, {name: b}, {name: z}]"
	_, _, err := newHookDocument(newStore()).Apply(t.Context(), []byte(text), settings.ApplyOptions{})
	if err == nil || !strings.Contains(err.Error(), "hooks[5]") {
		t.Errorf("seven hooks with a limit of five give %v, want a refusal of hooks[5]", err)
	}
}
