package api_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/apitest"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// tagBench is a node whose tag full/app:prod names the image from, and is to name the index to. The repository
// is also called short/app. The bench stands in for the rest of a mesh, and fails as the test says.
type tagBench struct {
	*node
	apitest.Quotas
	apitest.BrokenImages
	apitest.Verifier
	apitest.Blocks
	from, to digest.Digest
	index    string
	blocked  digest.Digest
	deleted  metadata.Undeletion

	isMirrored, isDiskFull, isOverQuota, areHoldersDown, isZoneDown, isUnsigned bool
	duringWait                                                                  func()
	confirmed                                                                   []digest.Digest
}

func failIf(condition bool, err error) error {
	if condition {
		return err
	}
	return nil
}

type benchBlobs struct {
	api.Blobs
	bench *tagBench
}

func (b benchBlobs) HasLiveCopy(context.Context, digest.Digest) bool { return !b.bench.areHoldersDown }

func (b benchBlobs) ConfirmInTwoZones(_ context.Context, list func() ([]digest.Digest, error)) (err error) {
	b.bench.duringWait()
	b.bench.confirmed, err = list()
	return cmp.Or(err, failIf(b.bench.isZoneDown, oci.ErrUnavailable.Because("no second zone")))
}

type benchMirror struct {
	apitest.Mirror
	bench *tagBench
}

func (m benchMirror) Resolve(_, name string) (string, bool) {
	return "full/app", name == "short/app" || (name == "full/app" && m.bench.isMirrored)
}

func (benchMirror) Pushes(repo string) error { return oci.ErrDenied.Because("%s is mirrored", repo) }

func (*tagBench) CheckUpload(context.Context, string) error { return nil }

func (b *tagBench) CheckManifests(context.Context, string, []oci.Manifest, bool) error {
	return failIf(b.isOverQuota, oci.ErrDenied.Because("over the quota"))
}

func (b *tagBench) CheckTags(_ context.Context, tags []metadata.TagTarget, _ []oci.Manifest, _ oci.ManifestLoader) error {
	isAsked := slices.ContainsFunc(tags, func(t metadata.TagTarget) bool { return t.Repo == "full/app" && t.Tag == "prod" && t.Digest == b.to })
	return failIf(b.isUnsigned && isAsked, oci.ErrDenied.Because("no signature"))
}

func (*tagBench) CountBlocks() int { return 0 }

func (b *tagBench) CheckImage(_ context.Context, repo string, d digest.Digest, _ oci.ManifestLoader) error {
	return failIf(repo == "full/app" && d == b.blocked, oci.NewBlockedError(d, "bad"))
}

// RollBack refuses an immutable tag, as package broken does.
func (b *tagBench) RollBack(ctx context.Context, r admin.Rollback) error {
	return b.catalog.SetTags(ctx, []metadata.TagTarget{{Repo: r.Repository, Tag: r.Tag, Digest: r.To, IsImmutable: b.auth.Immutable(r.Repository, r.Tag)}})
}

func (b *tagBench) PlanUndelete(_ context.Context, q admin.UndeleteQuery) (admin.Undeletion, metadata.Undeletion, error) {
	b.deleted.Repo = q.Repository
	return admin.Undeletion{Repository: q.Repository, Images: []admin.UndeletedImage{{Digest: b.to}}}, b.deleted, nil
}

// deleteProd moves the tag to the index, and deletes the tag or the index.
func (b *tagBench) deleteProd(t *testing.T, deletesIndex bool) {
	b.do(t, "PUT", "/v2/full/app/manifests/prod", as(root), b.index).want(t, 201, nil)
	ref := "prod"
	if deletesIndex {
		ref, b.deleted.Manifests = b.to.String(), []digest.Digest{b.to}
	}
	b.do(t, "DELETE", "/v2/full/app/manifests/"+ref, as(root), nil).want(t, 202, nil)
	b.from, b.deleted.Tags = "", []metadata.TagDetails{{Name: "prod", Digest: b.to}}
}

func newTagBench(t *testing.T) *tagBench {
	b := &tagBench{duringWait: func() {}}
	b.node = newNode(t, func(cfg *api.Config, _ *metadata.Cluster) {
		cfg.Blobs, cfg.Mirror = benchBlobs{cfg.Blobs, b}, benchMirror{bench: b}
		cfg.Admin.Quotas, cfg.Admin.Broken, cfg.Admin.Undeleter, cfg.Admin.Verifier = b, b, b, b
		cfg.Admin.Blocks = b
		cfg.Room = func() error { return failIf(b.isDiskFull, oci.ErrDiskFull) }
		cfg.Web = func(context.Context) web.Mesh { return web.Mesh{} }
	})
	b.from = b.pushImage(t, "full/app", "old", "prod")
	for _, repo := range []string{"full/app", "dev"} {
		b.pushImage(t, repo, "new", "")
		b.index = fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, oci.TypeIndex, descriptor(oci.TypeImage, b.image(t, repo, "new", "")))
		b.do(t, "PUT", "/v2/"+repo+"/manifests/next", head{"Content-Type": oci.TypeIndex}, b.index).want(t, 201, nil)
	}
	b.to = digest.FromString(b.index)
	for _, name := range []string{root, carol} {
		if _, _, err := b.auth.AddUser(t.Context(), "test", name, strings.Repeat(name, 3), name == root); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

// TestEveryWayToSetATagPassesEveryCheck has the table of all routes that set a tag. Site lists and bundles
// are in the test of the same name in node/internal/bundle, which this package cannot import.
func TestEveryWayToSetATagPassesEveryCheck(t *testing.T) {
	t.Parallel()
	ways := []struct {
		name, request, body string
		isCharged           bool // a tag on a stored manifest adds no bytes, and a restore ignores quotas
	}{
		{"push", "PUT /v2/short/app/manifests/prod", "INDEX", true},
		{"push by digest", "PUT /v2/short/app/manifests/TO?tag=prod", "INDEX", true},
		{"promotion", "POST " + promotePath, promotion("dev", "next", "short/app", "prod"), true},
		{"tag", "PUT /flotilla/v1/tags?repo=short/app&ref=next&tag=prod", "", false},
		{"batch", "POST /flotilla/v1/tags/batch", `{"tags":[{"repository":"short/app","image":"next","tag":"prod"}]}`, false},
		{"undo on a page", "POST /tags/set?repo=short/app&ref=TO&tag=prod&was=FROM", "", false},
		{"promotion on a page", "POST /tags/promote?repo=short/app&from=dev&ref=TO&tag=prod&was=FROM", "", true},
		{"rollback", "POST /flotilla/v1/broken/rollback", `{"repository":"short/app","tag":"prod","from":"FROM","to":"TO"}`, false},
		{"restore", "PUT /flotilla/v1/restore/manifest?repo=short/app&ref=TO&tag=prod&overwrite=true", "INDEX", false},
		{"undelete a tag", "POST /flotilla/v1/undelete?repo=short/app&ref=prod", "", false},
		{"undelete an image", "POST /flotilla/v1/undelete?repo=short/app&ref=TO", "", true},
		{"undelete on a page", "POST /undelete?repo=short/app&ref=TO", "", true},
	}
	const immutable = `immutable: [{repositories: [full/app], tags: [prod]}]`
	layer := digest.FromString("layer of new")
	checks := []struct {
		name, sender string
		arrange      func(t *testing.T, b *tagBench)
		refusals     []int // none if the tag must move
	}{
		{"short name", root, func(*testing.T, *tagBench) {}, nil},
		{"access", carol, func(*testing.T, *tagBench) {}, []int{403}},
		{"mirrored", root, func(_ *testing.T, b *tagBench) { b.isMirrored = true }, []int{403}},
		{"room", root, func(_ *testing.T, b *tagBench) { b.isDiskFull = true }, []int{507}},
		{"quota", root, func(_ *testing.T, b *tagBench) { b.isOverQuota = true }, []int{403}},
		{"deleted layer", root, func(t *testing.T, b *tagBench) {
			for _, repo := range []string{"full/app", "dev"} {
				b.do(t, "DELETE", "/v2/"+repo+"/blobs/"+layer.String(), as(root), nil).want(t, 202, nil)
			}
		}, []int{400, 409}},
		{"live copy", root, func(_ *testing.T, b *tagBench) { b.areHoldersDown = true }, []int{503, 409}},
		{"second zone", root, func(_ *testing.T, b *tagBench) { b.isZoneDown = true }, []int{503}},
		{"signature", root, func(_ *testing.T, b *tagBench) { b.isUnsigned = true }, []int{403}},
		{"key removed during the wait", root, func(_ *testing.T, b *tagBench) { b.duringWait = func() { b.isUnsigned = true } }, []int{403}},
		{"blocked during the wait", root, func(_ *testing.T, b *tagBench) { b.duringWait = func() { b.blocked = b.to } }, []int{403}},
		{"immutable", root, func(t *testing.T, b *tagBench) { b.apply(t, immutable) }, []int{403, 409}},
		{"immutable during the wait", root, func(t *testing.T, b *tagBench) {
			b.duringWait = func() { b.apply(t, immutable) }
		}, []int{403, 409}},
		{"account removed during the wait", alice, func(t *testing.T, b *tagBench) {
			if _, _, err := b.auth.AddUser(t.Context(), "test", alice, strings.Repeat(alice, 3), true); err != nil {
				t.Fatal(err)
			}
			b.duringWait = func() { b.do(t, "DELETE", "/flotilla/v1/accounts/"+alice, as(root), nil).want(t, 200, nil) }
		}, []int{401, 403, 303}},
	}
	for _, way := range ways {
		for _, check := range checks {
			t.Run(way.name+"/"+check.name, func(t *testing.T) {
				t.Parallel()
				simnet.Run(t, func(t *testing.T) {
					b := newTagBench(t)
					if strings.HasPrefix(way.name, "undelete") {
						b.deleteProd(t, way.isCharged)
					}
					check.arrange(t, b)
					fill := strings.NewReplacer("INDEX", b.index, "FROM", b.from.String(), "TO", b.to.String()).Replace
					method, path, _ := strings.Cut(way.request, " ")
					header := as(check.sender)
					if strings.HasSuffix(way.name, "on a page") {
						header["Accept"] = "text/html"
					}
					b.confirmed = nil
					got := ask(b.handler, method, "http://mesh.lan"+fill(path), header, fill(way.body))
					tag, err := b.catalog.TagHere("full/app", "prod")
					isRight := tag.Digest == b.from && slices.Contains(check.refusals, got.status)
					createsImmutableTag := b.from == "" && strings.HasPrefix(check.name, "immutable")
					if check.refusals == nil || createsImmutableTag || (b.isOverQuota && !way.isCharged) {
						isRight = tag.Digest == b.to && got.status < 400 && slices.Contains(b.confirmed, layer)
					}
					if err != nil || !isRight {
						t.Errorf("got %d %.300s; moved: %t (%v); confirmed %v", got.status, got.body, tag.Digest == b.to, err, b.confirmed)
					}
				})
			})
		}
	}
}
