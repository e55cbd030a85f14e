package e2e

import (
	"encoding/json"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestHistoryUndoesWholeImages: one line for an image, however many parts it has, and also without a tag.
func TestHistoryUndoesWholeImages(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	var all []string
	for platform := range strings.FieldsSeq("a b c d e f") {
		all = append(all, r.push(indexOf(platform)))
	}
	untagged, tagged := r.push(indexOf("untagged", all...)), r.push(indexOf("tagged"), "v1")
	all = append(all, untagged, tagged, r.push(indexOf("signature"), "sha256-"+digest.FromString(untagged).Encoded()+".sig"))
	r.ok("rm --yes --all app", "flotilla undelete can restore deleted images")
	r.answers(http.StatusNotFound, all...)
	r.no("inspect app@"+digest.FromString(tagged).String(), "flotilla undelete app@")
	_, undo, _ := strings.Cut(r.ok("history app"), "To undo:\n")
	lines := strings.Split(strings.TrimSpace(undo), "\n")
	if len(lines) != 2 {
		t.Fatalf("to undo:\n%s", undo)
	}
	for _, line := range lines {
		r.ok(strings.TrimPrefix(strings.TrimSpace(line), "flotilla "), "restored")
	}
	r.answers(http.StatusOK, all...)
	r.manifest(http.MethodGet, "v1", "", http.StatusOK)
}

func TestInspectOffersToUndeleteATag(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.push(indexOf("untagged"), "v1")
	r.push(indexOf("deleted"), "v2")
	r.push(indexOf("kept"), "v3")
	r.ok("rm --yes app:v1 app@" + digest.FromString(indexOf("deleted")).String())
	r.no("inspect app:v1", "flotilla undelete app:v1")
	r.no("inspect app:v2", "flotilla undelete app:v2")
	r.no("inspect app:v4", "no tag v4; there are: v3")
	r.ok("gc --deleted --yes --secret-file " + r.secret)
	r.no("inspect app:v2", "no tag v2; there are: v3")
	r.ok("rm --yes --all app")
	r.no("inspect app:v3", "flotilla undelete app:v3")
}

func TestRestoredTagKeepsItsAge(t *testing.T) {
	t.Parallel()
	r, backup := newRegistry(t), filepath.Join(t.TempDir(), "backup")
	readPushTime := func() time.Time {
		var list admin.TagList
		if err := json.Unmarshal([]byte(r.ok("tags app --json")), &list); err != nil {
			t.Fatal(err)
		}
		return list.Tags[slices.IndexFunc(list.Tags, func(tag admin.TagInfo) bool { return tag.Tag == "v1" })].Set
	}
	r.push(indexOf("old"), "v1")
	pushed, asOperator := readPushTime(), " --secret-file "+r.secret
	r.ok("backup --incremental " + backup + asOperator)
	r.ok("rm --yes --all app")
	r.ok("gc --deleted --yes" + asOperator)
	r.no("undelete app:v1", "is gone")
	r.push(indexOf("new"), "v2")
	r.ok("restore --repo app --yes " + backup + asOperator)
	if set := readPushTime(); !set.Equal(pushed) {
		t.Errorf("the tag was set at %v, want %v", set, pushed)
	}
}
