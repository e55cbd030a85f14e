package api_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// secret is the credential that holders of the mesh's secret send in these tests.
var secret = head{"Authorization": "Bearer 1.good"}

func withSecret(cfg *api.Config, _ *metadata.Cluster) {
	recordingAdmin{did: new([]string)}.attachTo(&cfg.Admin)
	cfg.Admin.Check = func(token string) error {
		if token != "1.good" {
			return oci.ErrUnauthorized
		}
		return nil
	}
}

// TestImages: the list has sizes, platforms, times and accounts, in pages, and each
// client sees what the access policy lets it list.
func TestImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		began := time.Now().Add(-time.Minute)
		for _, repo := range []string{"hidden", "public/app", "team-a/app", "team-a/base"} {
			n.stock(t, repo, "v1")
		}
		m, _ := n.stock(t, "team-a/app", "latest")
		image := n.do(t, "GET", "/v2/team-a/app/manifests/latest", as(root), nil).want(t, 200, nil).body
		child := fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":"arm64"}}`, oci.TypeImage, m, len(image))
		index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, oci.TypeIndex, child)
		n.do(t, "PUT", "/v2/team-a/app/manifests/multi", with(alice, oci.TypeIndex), index).want(t, 201, nil)

		for name, want := range map[string]string{
			root: "hidden:1 public/app:1 team-a/app:3 team-a/base:1", alice: "public/app:1 team-a/app:3 team-a/base:1", carol: "public/app:1", "": "public/app:1",
		} {
			var got []string
			for last, more := "", true; more; {
				list := decode[admin.ImageList](t, n.do(t, "GET", "/flotilla/v1/images?n=1&last="+last, as(name), nil).want(t, 200, nil).body)
				for _, one := range list.Images {
					got = append(got, fmt.Sprint(one.Repository, ":", one.Tags))
					if by := one.Newest.Account; (name == "" && by != "") || (name != "" && by == "") {
						t.Errorf("%q sees that %s was pushed by %q", name, one.Repository, by)
					}
					last = one.Repository
				}
				more = list.More
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%q sees %q, want %s", name, got, want)
			}
		}
		for pattern, want := range map[string]int{"team-a/*": 2, "team-a/app": 1, "**": 4, "nothing": 0} {
			if list := decode[admin.ImageList](t, n.do(t, "GET", "/flotilla/v1/images?repo="+pattern, as(root), nil).want(t, 200, nil).body); len(list.Images) != want {
				t.Errorf("%s: %+v", pattern, list)
			}
		}
		n.do(t, "GET", "/flotilla/v1/images?repo=a//b", as(root), nil).refused(t, 400, "NAME_INVALID")

		size := int64(len(image) + len("config of team-a/app") + len("layer of team-a/app"))
		tags := decode[admin.TagList](t, n.do(t, "GET", "/flotilla/v1/tags?repo=team-a/app", as(alice), nil).want(t, 200, nil).body)
		if len(tags.Tags) != 3 || tags.More || tags.Tags[0].Tag != "latest" || tags.Tags[0].Size != size || tags.Tags[0].Digest != m || tags.Tags[0].Account != root {
			t.Fatalf("%+v, want a size of %d", tags, size)
		}
		if multi := tags.Tags[1]; multi.Size != size+int64(len(index)) || !slices.Equal(multi.Platforms, []string{"linux/arm64"}) || multi.Account != alice || multi.Set.Before(began) || multi.Set.After(time.Now()) {
			t.Errorf("%+v, want a size of %d", multi, size+int64(len(index)))
		}
		n.do(t, "GET", "/flotilla/v1/tags?repo=team-a/app", as(bob), nil).refused(t, 403, "DENIED")
		n.do(t, "GET", "/flotilla/v1/tags?repo=team-a/none", as(alice), nil).refused(t, 404, "NAME_UNKNOWN")
	})
}

// TestLargeIndexes: a page of images ends early where each has many parts, and the next
// one goes on.
func TestLargeIndexes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		const images, parts = 60, 100
		for i := range images {
			var children []string
			for j := range parts {
				children = append(children, descriptor(oci.TypeImage, fmt.Sprint(i, j)))
			}
			index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, oci.TypeIndex, strings.Join(children, ","))
			for _, name := range []string{"one/manifests/v%02d", "r%02d/manifests/v1"} {
				n.do(t, "PUT", "/v2/"+fmt.Sprintf(name, i), head{"Content-Type": oci.TypeIndex}, index).want(t, 201, nil)
			}
		}
		var tags, repos []string
		pages := 0
		for last, more := "", true; more; pages++ {
			list := decode[admin.TagList](t, n.do(t, "GET", "/flotilla/v1/tags?repo=one&last="+last, nil, nil).want(t, 200, nil).body)
			for _, one := range list.Tags {
				tags, last = append(tags, one.Tag), one.Tag
			}
			more = list.More
		}
		for last, more := "", true; more; pages++ {
			list := decode[admin.ImageList](t, n.do(t, "GET", "/flotilla/v1/images?repo=r*&last="+last, nil, nil).want(t, 200, nil).body)
			for _, one := range list.Images {
				repos, last = append(repos, one.Repository), one.Repository
			}
			more = list.More
		}
		if pages != 4 || len(tags) != images || len(repos) != images {
			t.Errorf("%d pages with %d tags and %d repositories, want 4 with %d each", pages, len(tags), len(repos), images)
		}
	})
}

// TestHistoryAndUndo: a tag that was overwritten is set back by what the history says.
func TestHistoryAndUndo(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		old, _ := n.stock(t, "team-a/app", "latest")
		n.stock(t, "hidden", "latest")
		index := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[]}`, oci.TypeIndex)
		n.do(t, "PUT", "/v2/team-a/app/manifests/latest", with(alice, oci.TypeIndex), index).want(t, 201, nil)
		read := func(name, query string) []admin.TagChange {
			t.Helper()
			return decode[admin.HistoryList](t, n.do(t, "GET", "/flotilla/v1/history"+query, as(name), nil).want(t, 200, nil).body).Changes
		}
		changes := read(alice, "?repo=team-a/app&tag=latest")
		if len(changes) != 2 || changes[0].Change != admin.ChangeMoved || changes[0].Account != alice || changes[0].Before != old || changes[1].Change != admin.ChangeSet || changes[1].Account != root {
			t.Fatalf("%+v", changes)
		}
		if all := read(root, ""); len(all) != 3 {
			t.Errorf("root sees %+v", all)
		}
		if none := read(carol, ""); len(none) != 0 {
			t.Errorf("carol sees %+v", none)
		}
		if page := read(root, fmt.Sprint("?n=1&before=", changes[0].Number)); len(page) != 1 || page[0].Repository != "hidden" {
			t.Errorf("the page before the newest change is %+v", page)
		}
		undo := "/flotilla/v1/tags?repo=team-a/app&ref=" + changes[0].Before.String()
		n.do(t, "PUT", undo+"&tag=latest", as(bob), nil).refused(t, 403, "DENIED")
		n.do(t, "PUT", undo, as(alice), nil).refused(t, 400, "MANIFEST_INVALID")
		n.do(t, "PUT", undo+"&tag=latest", as(alice), nil).want(t, 200, nil)
		n.do(t, "HEAD", "/v2/team-a/app/manifests/latest", as(alice), nil).want(t, 200, head{"Docker-Content-Digest": old.String()})
		n.do(t, "PUT", undo+"&tag=v1", as(alice), nil).want(t, 200, nil)
		n.do(t, "PUT", strings.Replace(undo, old.String(), "nothing", 1)+"&tag=v1", as(alice), nil).refused(t, 404, "MANIFEST_UNKNOWN")
		n.do(t, "DELETE", "/flotilla/v1/tags?repo=team-a/app&ref=v1", as(alice), nil).refused(t, 403, "DENIED") // immutable
		n.do(t, "DELETE", "/flotilla/v1/tags?repo=team-a/app&ref=latest", as(alice), nil).want(t, 202, nil)
		if last := read(alice, "?n=1")[0]; last.Change != admin.ChangeRemoved || last.Before != old || last.Account != alice {
			t.Errorf("%+v", last)
		}
	})
}

// TestImagesBySecret: holders of the mesh's secret see and change everything.
func TestImagesBySecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, withSecret)
		m := n.pushImage(t, "team-a/app", "x", "latest")
		if _, _, err := n.auth.AddUser(t.Context(), "test", root, strings.Repeat(root, 3), true); err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{"images", "history", "tags?repo=team-a/app"} {
			if got := n.do(t, "GET", "/flotilla/v1/"+path, secret, nil).want(t, 200, nil); !strings.Contains(got.body, m.String()) {
				t.Errorf("%s: %s", path, got.body)
			}
			n.do(t, "GET", "/flotilla/v1/"+path, nil, nil).want(t, http.StatusUnauthorized, nil)
		}
		n.do(t, "PUT", "/flotilla/v1/tags?repo=team-a/app&ref=latest&tag=v1", secret, nil).want(t, 200, nil)
		n.do(t, "DELETE", "/flotilla/v1/tags?repo=team-a/app&ref="+m.String(), secret, nil).want(t, 202, nil)
		list := decode[admin.HistoryList](t, n.do(t, "GET", "/flotilla/v1/history", secret, nil).want(t, 200, nil).body)
		if len(list.Changes) != 3 || list.Changes[0].Change != admin.ChangeDeleted || list.Changes[0].Account != "operator" || list.Changes[0].Tagged != 2 || list.Changes[2].Account != "" {
			t.Errorf("%+v", list)
		}
	})
}
