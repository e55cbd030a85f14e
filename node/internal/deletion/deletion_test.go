package deletion

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// fixture is a repository in a real catalog. Manifests are called by names, from which their digests derive.
type fixture struct {
	*testing.T
	*metadata.Catalog
	types        catalogtest.MediaTypes // OCI's if zero
	repo         string
	names        []string
	immutable    []string
	beforeCommit func()
}

func openCatalog(t *testing.T, allowSparse bool) *metadata.Catalog {
	return catalogtest.Found(t, func(m *catalogtest.Mesh) { m.Cluster.AllowSparse = allowSparse })
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) DeleteAll(ctx context.Context, mark metadata.SettingsMark, all ...metadata.Deletion) (bool, error) {
	if hook := f.beforeCommit; hook != nil {
		f.beforeCommit = nil
		hook()
	}
	return f.Catalog.DeleteAll(ctx, mark, all...)
}

func cosignTag(image, suffix string) string {
	return oci.ReferrersTag(digest.FromString(image)) + suffix
}

// push stores a manifest of 10 bytes with a layer of 100 and a shared one of 1000. Each of ties is a tag,
// "child=NAME" or "subject=NAME".
func (f *fixture) push(name string, ties ...string) {
	f.Helper()
	types := cmp.Or(f.types, catalogtest.OCI())
	put := metadata.Put{Repo: f.repo, Manifest: oci.Manifest{MediaType: types.Image, Digest: digest.FromString(name), Size: 10}, Body: []byte("{}")}
	put.Manifest.Blobs = []oci.Descriptor{{Digest: digest.FromString("layer " + name), Size: 100}, {Digest: digest.FromString("base"), Size: 1000}}
	for _, tie := range ties {
		switch kind, other, _ := strings.Cut(tie, "="); kind {
		case "child":
			put.Manifest.MediaType = types.Index
			put.Manifest.Children = append(put.Manifest.Children, oci.Descriptor{Digest: digest.FromString(other)})
		case "subject":
			put.Manifest.Subject = &oci.Descriptor{Digest: digest.FromString(other)}
		default:
			put.Tags = append(put.Tags, tie)
		}
	}
	for _, b := range put.Manifest.Blobs {
		f.must(f.LinkBlob(f.Context(), f.repo, b.Digest, b.Size, f.LogTime()))
	}
	f.must(f.PutManifest(f.Context(), put))
	if !slices.Contains(f.names, name) {
		f.names = append(f.names, name)
	}
}

func (f *fixture) send(request admin.DeletionRequest) (admin.Deletion, error) {
	isImmutable := func(_, tag string) bool { return slices.Contains(f.immutable, tag) }
	return New(f, func(bool) (Protection, error) { return Protection{IsImmutable: isImmutable}, nil }).Delete(metadata.WithActor(f.Context(), "ann"), request)
}

func (f *fixture) preview(targets ...admin.DeletionTarget) (request admin.DeletionRequest, preview admin.Deletion, err error) {
	for i := range targets {
		targets[i].Repository = f.repo
	}
	preview, err = f.send(admin.DeletionRequest{Targets: targets})
	return admin.DeletionRequest{Targets: targets, Plan: preview.Plan}, preview, err
}

// remove previews and deletes, and returns the result for the first target.
func (f *fixture) remove(targets ...admin.DeletionTarget) admin.DeletionResult {
	f.Helper()
	request, _, err := f.preview(targets...)
	f.must(err)
	done, err := f.send(request)
	f.must(err)
	return done.Results[0]
}

func image(name string) admin.DeletionTarget {
	return admin.DeletionTarget{Digest: digest.FromString(name).String()}
}

// want compares the stored manifests, in the order of their pushes, and the tags.
func (f *fixture) want(manifests string, tags ...string) {
	f.Helper()
	left := slices.DeleteFunc(slices.Clone(f.names), func(name string) bool {
		_, err := f.ManifestHere(f.repo, digest.FromString(name))
		return err != nil
	})
	list, _ := f.Tags(f.Context(), f.repo, metadata.Page{N: -1}) // a repository that is gone has none
	slices.Sort(tags)
	if strings.Join(left, " ") != manifests || !slices.Equal(list.Items, tags) {
		f.Fatalf("left are %v and the tags %v, want %s and %v", left, list.Items, manifests, tags)
	}
}

func (f *fixture) wantError(err error, text string) {
	f.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		f.Fatalf("got %v, want %q", err, text)
	}
}

func TestDelete(t *testing.T) {
	t.Parallel()
	for repo, run := range map[string]func(*fixture){
		"attachments": deleteWithAttachments, "pattern": deletePattern, "untagged": deleteUntagged, "repository": deleteRepository,
		"refusals": refuseTargets, "races": refuseAfterChanges,
		"running-push": keepPlatformOfRunningPush, "own-digest": keepImageTaggedWithOwnDigest, "overlap": selectOverlappingPatterns,
	} {
		t.Run(repo, func(t *testing.T) {
			t.Parallel()
			catalogtest.RunWithMediaTypes(t, func(t *testing.T, types catalogtest.MediaTypes) {
				run(&fixture{T: t, Catalog: openCatalog(t, false), types: types, repo: repo})
			})
		})
	}
}

func deleteWithAttachments(f *fixture) {
	f.push("amd")
	f.push("shared")
	f.push("index", "1", "child=amd", "child=shared")
	f.push("other", "2", "child=shared")
	f.push("sbom", "subject=index")
	f.push("sbom-sig", cosignTag("sbom", ".sig"))
	f.push("fallback", cosignTag("index", ""), "child=sbom")
	f.push("amd-sig", cosignTag("amd", ".sig"))
	f.push("shared-sig", cosignTag("shared", ".sig"))
	f.push("both-att", cosignTag("index", ".att"), cosignTag("other", ".att"))
	f.push("named", "report", "subject=index")
	f.push("fixed-sig", cosignTag("index", ".sig"))
	f.immutable = []string{cosignTag("index", ".sig")}
	r := f.remove(image("index"))
	if got := fmt.Sprint(r.Images, r.Platforms, r.Attachments, r.TagCount, r.KeptManifests, r.Bytes); got != "1 1 4 5 4 660" {
		f.Errorf("got %+v", r)
	}
	f.want("shared other shared-sig both-att named fixed-sig", "2", "report", cosignTag("shared", ".sig"), cosignTag("other", ".att"), cosignTag("index", ".sig"))
	history, err := f.HistoryHere(f.Context(), 7, nil)
	f.must(err)
	if !slices.ContainsFunc(history, func(c metadata.NameChange) bool {
		return c.Kind == metadata.ManifestDeleted && c.By == "ann" && slices.Equal(c.Tags, []string{"1"})
	}) {
		f.Errorf("the history is %+v", history)
	}
}

func deletePattern(f *fixture) {
	f.push("a", "pr-1", "v1", "sha-1")
	f.push("b", "pr-2")
	f.push("sig", cosignTag("b", ".sig"))
	if r := f.remove(admin.DeletionTarget{Tag: "pr-1"}, admin.DeletionTarget{Tag: "pr-*"}, admin.DeletionTarget{Tag: "sha*"}); r.KeptTags != 1 {
		f.Errorf("got %+v", r)
	}
	f.want("a b sig", "v1", cosignTag("b", ".sig"))
	f.remove(admin.DeletionTarget{Tag: "sha256-*"})
	f.want("a b sig", "v1")
}

func deleteUntagged(f *fixture) {
	f.push("old-amd")
	f.push("old", "latest", "child=old-amd")
	f.push("old-sig", cosignTag("old", ".sig"))
	f.push("amd")
	f.push("new", "latest", "child=amd")
	f.push("sbom", "subject=new")
	f.push("pushing")
	if r := f.remove(admin.DeletionTarget{Untagged: true, OlderThan: "1d"}); r.Images != 0 || r.KeptRecent != 2 {
		f.Errorf("got %+v", r)
	}
	_, both, err := f.preview(admin.DeletionTarget{Untagged: true}, admin.DeletionTarget{Untagged: true, OlderThan: "1d"})
	f.must(err)
	if got := both.Results[1].KeptRecent; got != 2 {
		f.Errorf("after another target, %d images count as too recent, want 2", got)
	}
	f.remove(admin.DeletionTarget{Untagged: true})
	f.want("amd new sbom pushing", "latest")
	f.remove(admin.DeletionTarget{Untagged: true, OlderThan: "0"})
	f.want("amd new sbom", "latest")
}

func keepPlatformOfRunningPush(f *fixture) {
	f.push("amd")
	f.push("arm")
	f.push("old", "latest", "child=amd", "child=arm")
	f.push("new", "latest")
	time.Sleep(time.Millisecond) // only its time tells this push from the one before
	f.push("amd")                // its new index is still to come
	if r := f.remove(admin.DeletionTarget{Untagged: true}); r.KeptRecent != 1 || r.KeptManifests != 0 {
		f.Errorf("got %+v", r)
	}
	f.want("amd new", "latest")
}

func keepImageTaggedWithOwnDigest(f *fixture) {
	f.push("amd", cosignTag("amd", ""))
	f.push("index", "child=amd")
	f.remove(admin.DeletionTarget{Untagged: true, OlderThan: "0"})
	f.want("amd", cosignTag("amd", ""))
	f.remove(image("amd"))
	f.want("")
}

func selectOverlappingPatterns(f *fixture) {
	f.push("a", "pr-1", "pr-2")
	p := &repoPlan{isSelected: map[string]bool{}}
	f.must(f.ViewTags(func(view *metadata.TagView) error {
		p.graph = newGraph(view, f.repo, Protection{})
		return errors.Join(p.selectTags(0, "*"), p.selectTags(1, "pr-*"))
	}))
	if len(p.selectedTags) != 2 {
		f.Errorf("the plan holds %v", p.selectedTags)
	}
}

func deleteRepository(f *fixture) {
	f.push("amd")
	f.push("index", "1", "child=amd")
	f.push("sig", cosignTag("index", ".sig"))
	if r := f.remove(admin.DeletionTarget{All: true}); r.Bytes != 1330 || r.Images != 1 || r.StaysListed {
		f.Errorf("got %+v", r)
	}
	_, _, err := f.preview(admin.DeletionTarget{All: true})
	f.wantError(err, "there is no repository")
}

func TestRepositoryOfASparseMeshStaysListed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := &fixture{T: t, Catalog: openCatalog(t, true), repo: "app"}
		f.push("image", "1")
		if r := f.remove(admin.DeletionTarget{All: true}); !r.StaysListed || r.Images != 1 {
			t.Errorf("got %+v", r)
		}
		if tags, err := f.Tags(t.Context(), f.repo, metadata.Page{N: 10}); err != nil || len(tags.Items) > 0 {
			t.Errorf("got the tags %v and the error %v, want an empty repository", tags.Items, err)
		}
	})
}

func refuseTargets(f *fixture) {
	f.push("amd")
	f.push("index", "1", "v1", "child=amd")
	f.immutable = []string{"v1"}
	for target, want := range map[admin.DeletionTarget]string{
		{}: "exactly one", {All: true, Tag: "1"}: "exactly one", {Tag: "a/b"}: "not a tag", {Tag: "x*"}: "no tag of refusals matches",
		{Untagged: true, OlderThan: "soon"}: "olderThan", {Digest: "sha256:zz"}: "not a digest", image("none"): "has no image",
		{All: true}: "v1 of refusals is immutable", {Tag: "*"}: "immutable", image("index"): "immutable", image("amd"): "(tagged 1, v1), which would break",
	} {
		_, _, err := f.preview(admin.DeletionTarget{Tag: "1"}, target)
		f.wantError(err, want)
	}
}

// refuseAfterChanges makes each change once after the preview, and once just before the log entry.
func refuseAfterChanges(f *fixture) {
	for _, isLate := range []bool{false, true} {
		for name, change := range map[string]func(){
			"a new tag":      func() { f.push("index", "2", "child=amd") },
			"a moved tag":    func() { f.push("another", "pr-1") },
			"a new index":    func() { f.push("another", "child=amd") },
			"a new policy":   func() { f.immutable = []string{"1"}; f.changeSetting() },
			"a platform tag": func() { f.push("amd", "amd64") },
		} {
			f.repo, f.names, f.immutable = strings.ReplaceAll(fmt.Sprint(name, isLate), " ", "-"), nil, nil
			f.push("amd")
			f.push("index", "1", "child=amd")
			f.push("pr", "pr-1", "pr-2")
			request, _, err := f.preview(admin.DeletionTarget{Tag: "pr-*"}, image("index"))
			f.must(err)
			f.beforeCommit = change
			if !isLate {
				f.beforeCommit = nil
				change()
			}
			if _, err := f.send(request); !errors.Is(err, oci.ErrOutdated) && !errors.Is(err, oci.ErrDenied) {
				f.Fatalf("%s, late %v: got %v", name, isLate, err)
			}
			for _, tag := range []string{"1", "pr-1", "pr-2"} {
				if stored, _ := f.TagHere(f.repo, tag); stored.Digest == "" {
					f.Fatalf("%s, late %v: the tag %s is gone", name, isLate, tag)
				}
			}
		}
	}
	f.beforeCommit, f.immutable = f.changeSetting, nil // an unrelated change does not refuse
	f.remove(admin.DeletionTarget{All: true})
}

func (f *fixture) changeSetting() {
	_, err := f.Change(f.Context(), "", metadata.Change{Key: "any", Value: []byte("1")})
	f.must(err)
}

// This case stands apart from TestDelete because it is much slower than the others.
func TestDeleteInBatches(t *testing.T) {
	t.Parallel()
	catalogtest.RunWithMediaTypes(t, func(t *testing.T, types catalogtest.MediaTypes) {
		deleteInBatches(&fixture{T: t, Catalog: openCatalog(t, false), types: types, repo: "batches"})
	})
}

func deleteInBatches(f *fixture) {
	var tags []string
	for i := range metadata.MaxDeletedAtOnce {
		tags = append(tags, fmt.Sprint(i))
	}
	f.push("image", tags...)
	f.push("sbom", "subject=image")
	request, preview, err := f.preview(image("image"))
	f.must(err)
	if preview.Transactions != 21 || preview.Results[0].TagCount != len(tags) {
		f.Fatalf("%d transactions for %d tags", preview.Transactions, preview.Results[0].TagCount)
	}
	if r := preview.Results[0]; len(r.Tags)+len(r.Manifests) != admin.MaxListedNames {
		f.Errorf("the preview lists %d tags and %d manifests, want %d names", len(r.Tags), len(r.Manifests), admin.MaxListedNames)
	}
	_, err = f.send(request)
	f.wantError(err, "do not fit into one transaction")
	request.InBatches = true
	_, err = f.send(request)
	f.must(err)
	f.want("")
}

func TestRepeatingAStoppedDeletionLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := &fixture{T: t, Catalog: openCatalog(t, false), repo: "app"}
		var tags []string
		for i := range metadata.MaxDeletedAtOnce - 2 { // leaves room for two more steps in a batch
			tags = append(tags, fmt.Sprint("pr-", i))
		}
		f.push("kept", append(tags, "latest")...)
		f.push("shared")
		f.push("att", cosignTag("a", ".att"), cosignTag("b", ".att"))
		for _, name := range []string{"a", "b"} {
			f.push(name + "-amd")
			f.push(name, "child="+name+"-amd", "child=shared")
			f.push(name+"-sig", cosignTag(name, ".sig"))
		}
		untagged := admin.DeletionTarget{Untagged: true, OlderThan: "0"}
		request, preview, err := f.preview(admin.DeletionTarget{Tag: "pr-*"}, untagged)
		f.must(err)
		left := preview.Transactions
		var stopBeforeLast func()
		stopBeforeLast = func() {
			left--
			if left > 0 {
				f.beforeCommit = stopBeforeLast
				return
			}
			f.immutable = []string{cosignTag("a", ".sig")}
			f.changeSetting()
		}
		f.beforeCommit, request.InBatches = stopBeforeLast, true
		_, err = f.send(request)
		f.wantError(err, "repeat it for the rest")
		f.immutable = nil
		f.remove(untagged)
		f.want("kept", "latest")
	})
}
