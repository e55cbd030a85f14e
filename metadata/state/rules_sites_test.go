package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestSiteRecordsChangeOnlyAtTheirRevision(t *testing.T) {
	setSite := func(key string, revision uint64) *wire.Command {
		change := &wire.SiteChange{Key: key, Value: []byte("v"), Revision: &revision}
		return command(0, &wire.Sites{Changes: []*wire.SiteChange{change}})
	}
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelZones)), setSite("a", 0))
	revision := r.Applied()

	for _, row := range []struct {
		name     string
		key      string
		revision uint64
		want     *oci.Error
	}{
		{"the creation of a record that exists", "a", 0, oci.ErrConflict},
		{"a change at an earlier revision", "a", revision - 1, oci.ErrConflict},
		{"a change of a record that is gone", "b", revision, oci.ErrConflict},
		{"a change at the current revision", "a", revision, nil},
		{"a change at a later revision", "a", revision + 100, oci.ErrConflict},
	} {
		got := r.do(setSite(row.key, row.revision))[0]
		sameError(t, row.name, got.Err, row.want)
	}
}

func TestSiteChangesApplyTogetherOrNotAtAll(t *testing.T) {
	type siteChanges = []*wire.SiteChange
	value := []byte("v")
	stale := uint64(99)
	r := newReplica(t)
	for _, row := range []struct {
		name    string
		changes siteChanges
		wantErr *oci.Error
		want    string // the keys afterwards
	}{
		{"two records", siteChanges{{Key: "b", Value: value}, {Key: "c", Value: value}}, nil, "aa b c"},
		{"a deletion", siteChanges{{Key: "aa"}, {Key: "c", Value: value}}, nil, "c"},
		{"a required record", siteChanges{{Key: "b", Value: value, Requires: "aa"}}, nil, "aa b"},
		{"a prefix of a record is required", siteChanges{{Key: "b", Value: value, Requires: "a"}, {Key: "c", Value: value}}, nil, "aa c"},
		{"a skipped change is stale", siteChanges{{Key: "b", Value: value, Requires: "x", Revision: &stale}}, nil, "aa"},
		{"the second change is stale", siteChanges{{Key: "b", Value: value}, {Key: "aa", Revision: &stale}}, decision{verdict: revisionMismatch}.toResult().Err, "aa"},
		{"a key is repeated", siteChanges{{Key: "b", Value: value}, {Key: "b", Value: value}}, decision{verdict: badRequest}.toResult().Err, "aa"},
	} {
		r.wipe()
		r.must(command(0, founderOfLevel(LevelZones)), command(0, &wire.Sites{Changes: siteChanges{{Key: "aa", Value: value}}}))

		result := r.do(command(0, &wire.Sites{Changes: row.changes}))[0]

		records, err := r.SiteRecords(nil)
		must(t, err)
		var keys []string
		for _, record := range records {
			keys = append(keys, record.Key)
		}
		if got := strings.Join(keys, " "); got != row.want || fmt.Sprint(result.Err) != fmt.Sprint(row.wantErr) {
			t.Errorf("%s: got the records %q and %v, want %q and %v", row.name, got, result.Err, row.want, row.wantErr)
		}
	}
}

// A replica that took a damaged record for an absent one would decide otherwise than its peers.
func TestDamagedSiteRecordStopsTheReplica(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelZones)))
	must(t, r.db.Set(siteKey("a"), nil, nil))

	r.do(command(0, &wire.Sites{Changes: []*wire.SiteChange{{Key: "a", Value: []byte("v")}}}))

	if len(r.fatal) == 0 {
		t.Error("a change of a damaged record was applied, want a fatal error")
	}
}

func TestChangedSiteRecordsAreAnnounced(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelZones)))
	var announced []string
	r.onSites = func(keys []string) { announced = append(announced, keys...) }

	r.must(command(0, &wire.Sites{Changes: []*wire.SiteChange{
		{Key: "a", Value: []byte("v")},
		{Key: "skipped", Value: []byte("v"), Requires: "absent"},
		{Key: "deleted"},
	}}))

	if want := []string{"a", "deleted"}; !slices.Equal(announced, want) {
		t.Errorf("the changes are announced as %q, want %q", announced, want)
	}
}

func TestSiteChangesAreLimitedInNumberAndSize(t *testing.T) {
	type siteChanges = []*wire.SiteChange
	const keySize = 4
	listChanges := func(n, valueSize int) (changes siteChanges) {
		value := make([]byte, valueSize)
		for i := range n {
			changes = append(changes, &wire.SiteChange{Key: fmt.Sprintf("%0*d", keySize, i), Value: value})
		}
		return changes
	}
	largest := listChanges(128, 32<<10-keySize)
	larger := listChanges(128, 32<<10-keySize)
	larger[0].Requires = "a"

	for _, row := range []struct {
		name    string
		changes siteChanges
		isValid bool
	}{
		{"no record", nil, false},
		{"the most records", listChanges(4096, 0), true},
		{"one record more", listChanges(4097, 0), false},
		{"the largest record", listChanges(1, 32<<10), true},
		{"a larger record", listChanges(1, 32<<10+1), false},
		{"the largest change", largest, true},
		{"a change that its condition makes larger", larger, false},
		{"a space in the last key", siteChanges{{Key: "a"}, {Key: "a b"}}, false},
		{"a key that is a prefix of another", siteChanges{{Key: "a"}, {Key: "ab"}}, true},
	} {
		if err := CheckSiteChanges(row.changes); (err == nil) != row.isValid {
			t.Errorf("checking %s gives %v, want it valid: %t", row.name, err, row.isValid)
		}
	}
}

// A reader that has waited for an index must not find an outdated cache.
func TestChangesOfTagsAndSitesAreAnnouncedBeforeTheAppliedIndexAdvances(t *testing.T) {
	r := mesh(t, LevelRecall)
	r.applyInTurn(cachedLink("cache", "x"))
	var got []string
	record := func(name string) {
		got = append(got, name)
		if applied := r.Applied(); applied != r.last-1 {
			t.Errorf("%q is announced at the applied index %d, want %d", name, applied, r.last-1)
		}
	}
	r.onTags = record
	r.onSites = func(keys []string) { record("site " + keys[0]) }

	for _, row := range []struct {
		name string
		op   any
		want []string
	}{
		{"a push", imageOf("app", "m", []string{"v1"}), []string{"app"}},
		{"a deleted tag", untagged("app", "v1"), []string{"app"}},
		{"a deleted manifest", dropped("app", "m"), []string{"app"}},
		{"a released link", releasedLink("cache", "x"), nil},
		{"a setting", changes(setTo("k", "v")), []string{""}},
		{"a site record", &wire.Sites{Changes: []*wire.SiteChange{{Key: "a"}}}, []string{"site a"}},
	} {
		got = nil

		r.applyInTurn(row.op)

		if !slices.Equal(got, row.want) {
			t.Errorf("%s is announced as %q, want %q", row.name, got, row.want)
		}
	}
}
