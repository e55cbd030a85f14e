package fleet

import (
	"fmt"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
)

// followHistory returns the withdrawals after changes, which are numbered from 1.
func followHistory(changes ...metadata.NameChange) *withdrawals {
	w := &withdrawals{byName: map[string]withdrawal{}, byRights: map[string][]string{}, deletedByList: map[string][]withdrawal{}}
	for i, change := range changes {
		change.Number = uint64(i + 1)
		w.applyChange(change)
	}
	return w
}

func deleteImage(repo string, d digest.Digest, by string, tags ...string) metadata.NameChange {
	return metadata.NameChange{Kind: metadata.ManifestDeleted, Repository: repo, Before: d, By: by, Tags: tags}
}

func newSiteWithRight(pattern string) *site {
	s := &site{allow: parseRights([]string{pattern})}
	s.Allow = []string{pattern}
	return s
}

func newContentOf(repo string) *content {
	return &content{hash: repo, images: []sitelist.Image{{Repo: repo}}}
}

func TestSitesDeleteOnlyWhatAPersonHasDeletedForGood(t *testing.T) {
	t.Parallel()
	w := followHistory(
		deleteImage("app", "person", "ann", "v1"),
		deleteImage("app", "retention", metadata.RetentionActor, "v2"),
		deleteImage("app", "list", auth.SiteListName),
		deleteImage("app", "returned", "ann", "v3"),
		metadata.NameChange{Kind: metadata.TagSet, Repository: "app", Tags: []string{"v3"}, Digest: "returned", Before: "person"},
		metadata.NameChange{Kind: metadata.TagRemoved, Repository: "app", Tags: []string{"v4"}, Before: "untagged"},
		deleteImage("hr", "secret", "ann", "v1"),
	)
	for range 2 { // the second answers are cached
		for repo, want := range map[string]string{"app": "[app:v4 app@list app:v1 app@person] [app@person]", "hr": "[hr:v1 hr@secret] [hr@secret]"} {
			var grace sitelist.Grace
			w.addDeletedImages(&grace, &sitelist.Report{}, nil, newContentOf(repo))
			if got := fmt.Sprint(w.listInRights(newSiteWithRight(repo)), grace.Deleted); got != want {
				t.Errorf("%s: got %s, want %s", repo, got, want)
			}
		}
	}
	own := sitelist.Name{Repo: "app", Tag: "v1"}
	foreign := sitelist.Name{Repo: "hr", Tag: "v1"}
	for tag, want := range map[sitelist.LeavingTag]string{
		{Name: own, Digest: "earlier"}:     "[app:v1]",
		{Name: own, Withdrawn: true}:       "[]",
		{Name: foreign, Digest: "secret"}:  "[hr:v1 hr@secret]",
		{Name: foreign, Digest: "guessed"}: "[]",
	} {
		if got := fmt.Sprint(w.listInReport(newSiteWithRight("app"), &sitelist.Report{Leaving: []sitelist.LeavingTag{tag}})); got != want {
			t.Errorf("%+v: got %s, want %s", tag, got, want)
		}
	}
}

func TestASiteConfirmsOnlyTheDeletionsThatItWasSent(t *testing.T) {
	t.Parallel()
	changes := []metadata.NameChange{deleteImage("old", "0001", "ann")}
	for n := 2; n <= sitelist.MaxWithdrawn+2; n++ {
		changes = append(changes, deleteImage("app", digest.Digest(fmt.Sprintf("%04d", n)), "ann"))
	}
	w := followHistory(changes...)
	next := newContentOf("app")
	for name, row := range map[string]struct {
		base      *content
		confirmed *uint64
		want      string // the count, the number to confirm, and the first and last images
	}{
		"an older site":            {next, nil, "0 0"},
		"too many for one list":    {next, new(uint64(0)), "1000 1001 app@0002 app@1001"},
		"the rest":                 {&content{images: next.images}, new(uint64(1001)), "1 1002 app@1002 app@1002"},
		"a repository has left":    {newContentOf("old"), new(uint64(0)), "1000 1000 app@0002 old@0001"},
		"too many for a bundle":    {nil, nil, "1000 0 app@0003 app@1002"},
		"just enough for a bundle": {nil, new(uint64(2)), "1000 1002 app@0003 app@1002"},
	} {
		var grace sitelist.Grace
		w.addDeletedImages(&grace, &sitelist.Report{DeletedThrough: row.confirmed}, row.base, next)
		got := fmt.Sprint(len(grace.Deleted), grace.DeletedThrough)
		if n := len(grace.Deleted); n > 0 {
			got += " " + grace.Deleted[0] + " " + grace.Deleted[n-1]
		}
		if got != row.want {
			t.Errorf("%s: got %s, want %s", name, got, row.want)
		}
	}
}
