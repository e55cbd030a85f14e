package deletion

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestOnlyAdministratorsDeletePartsOfListedImages(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.pushWholeImage("v1")
		for _, p := range []Protection{{IsListed: matchTags("v1")}, {IsListedImage: matchImage("index")}} {
			p.HasListed = func(repo string) bool { return repo == "app" }
			p.ListedAdvice = "ask the centre"
			deleter := New(f, func(isAdmin bool) (Protection, error) {
				if isAdmin {
					return Protection{}, nil
				}
				return p, nil
			})
			isRefused := map[oci.Reference]bool{{Tag: "v1"}: p.IsListed != nil, {Tag: cosignTag("index", ".sig")}: true, {Tag: "v2"}: false}
			for _, name := range f.names {
				isRefused[oci.Reference{Digest: digest.FromString(name)}] = name != "other"
				isRefused[oci.Reference{Digest: digest.FromString("layer " + name)}] = name != "other"
			}
			for ref, want := range isRefused {
				f.must(deleter.CheckUnlisted(f.Context(), "app", ref, true))
				if err := deleter.CheckUnlisted(f.Context(), "app", ref, false); want {
					f.wantError(err, string(Listed)+"; "+p.ListedAdvice)
				} else {
					f.must(err)
				}
			}
			request, _, err := f.preview(image("sbom"))
			f.must(err)
			_, err = deleter.DeleteAsAdmin(f.Context(), request)
			f.must(err)
			f.push("sbom", "subject=index")
			if _, err := deleter.Delete(f.Context(), request); !errors.Is(err, oci.ErrDenied) || errors.Is(err, oci.ErrOutdated) {
				f.Errorf("a client that sends the administrator's plan gets %v, want only %v", err, oci.ErrDenied)
			}
		}
	})
}

func TestSharedPartStaysWhicheverOfItsImagesIsListed(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.push("amd")
		f.push("first", "child=amd", "v1")
		f.push("second", "child=amd", "v2")

		for _, tag := range []string{"v1", "v2"} {
			p := Protection{IsListed: matchTags(tag), HasListed: func(string) bool { return true }}
			deleter := New(f, func(bool) (Protection, error) { return p, nil })

			for _, part := range []string{"amd", "layer amd", "base"} {
				err := deleter.CheckUnlisted(f.Context(), "app", oci.Reference{Digest: digest.FromString(part)}, false)

				if !errors.Is(err, oci.ErrDenied) {
					f.Errorf("deleting %q while %s is listed gives %v, want %v", part, tag, err, oci.ErrDenied)
				}
			}
		}
	})
}

// leaderlessCatalog can neither catch up, nor drop the links of a repository.
type leaderlessCatalog struct{ *fixture }

func (leaderlessCatalog) Sync(context.Context) error { return oci.ErrUnavailable }

func (leaderlessCatalog) DropUnneededIn(context.Context, string) (bool, error) {
	return false, oci.ErrUnavailable
}

func TestLossOfTheLeaderIsNoSuccess(t *testing.T) {
	runOnce(t, func(t *testing.T, f *fixture) {
		f.push("image", "v1")
		deleter := New(leaderlessCatalog{f}, protectNothing)
		if err := deleter.CheckUnlisted(f.Context(), "app", oci.Reference{Tag: "v1"}, false); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("checking a tag against a list that may be outdated gives %v, want %v", err, oci.ErrUnavailable)
		}

		request, _, err := f.preview(admin.DeletionTarget{All: true})
		f.must(err)
		if _, err := deleter.Delete(f.Context(), request); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("deleting a repository that keeps its links gives %v, want %v", err, oci.ErrUnavailable)
		}
	})
}

func TestProtectionThatBeginsWhileItIsReadStopsTheDeletion(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.push("image", "v1")
		request, _, err := f.preview(image("image"))
		f.must(err)
		const readOfCommit = 2
		reads := 0
		_, err = New(f, func(bool) (p Protection, _ error) {
			reads++
			if reads == readOfCommit {
				f.changeSetting()
			} else if reads > readOfCommit {
				p.IsImmutable = matchTags("v1")
			}
			return p, nil
		}).Delete(f.Context(), request)
		f.wantError(err, "immutable")
		f.want("image", "v1")
	})
}

func TestDeletionKeepsRepositoriesApart(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		for _, f.repo = range []string{"app", "web"} {
			f.push("a", "1")
			f.push("b", "2")
		}
		upload := digest.FromString("layer of a running push")
		f.must(f.LinkBlob(f.Context(), "web", upload, 1, f.LogTime()))
		request := admin.DeletionRequest{Targets: []admin.DeletionTarget{{Repository: "web", Digest: image("b").Digest}, {Repository: "app", Digest: image("a").Digest}}}
		preview, err := f.send(request)
		f.must(err)
		f.wantText("images by target", fmt.Sprint(preview.Results[0].Images, preview.Results[1].Images), "1 1")
		request.Plan = preview.Plan
		_, err = f.send(request)
		f.must(err)
		_, err = f.BlobHere("web", upload)
		f.must(err)
		f.want("a", "1")
		f.repo = "app"
		f.want("b", "2")
	})
}

func TestUntaggedImagesGoOnlyAtTheirAge(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		f.push("old")
		advance(2 * time.Hour)
		f.push("abandoned")
		advance(2 * time.Minute)
		f.push("pushing")
		advance(59 * time.Minute)
		for _, target := range []admin.DeletionTarget{{Untagged: true, OlderThan: "-1h"}, {All: true, OlderThan: "1h"}} {
			_, _, err := f.preview(target)
			f.wantError(err, "olderThan")
		}
		f.remove(admin.DeletionTarget{Untagged: true, OlderThan: "2h"})
		f.want("abandoned pushing")
		f.remove(admin.DeletionTarget{Untagged: true})
		f.want("pushing")
	})
}

// A deletion in batches may stop after any step, and must then leave no broken or unsigned image.
func TestImagesGoBeforeTheirParts(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.push("amd")
		f.push("inner", "v1", "child=amd")
		f.push("outer", "child=inner")
		f.push("sbom", "subject=outer")
		request, _, err := f.preview(image("sbom"), image("amd"), image("inner"), image("outer"))
		f.must(err)
		steps, _, err := New(f, func(bool) (Protection, error) { return Protection{}, nil }).makePlan(f.Context(), request.Targets)
		f.must(err)
		var order []string
		for _, s := range steps {
			order = append(order, s.tag.Name+f.formatNames([]digest.Digest{s.manifest}))
		}
		f.wantText("order", strings.Join(order, " "), "outer v1 inner amd sbom")
	})
}

func TestSharedAttachmentOfAKeptPlatformStays(t *testing.T) {
	runInApp(t, func(f *fixture, _ func(time.Duration) time.Time) {
		f.push("amd")
		f.push("inner", "v1", "child=amd")
		f.push("sbom", "subject=amd")
		f.push("outer", "child=sbom", "child=inner") // sbom is found, and judged, before amd
		f.remove(image("outer"))
		f.want("amd inner sbom", "v1")
	})
}

func TestUndeleteReturnsTheWholeImageAndNoOther(t *testing.T) {
	runInApp(t, func(f *fixture, advance func(time.Duration) time.Time) {
		f.pushWholeImage("v1", "latest")
		layer := digest.FromString("layer amd")
		deleteLayer := func() {
			_, err := f.DeleteBlob(f.Context(), "app", layer)
			f.must(err)
		}
		f.remove(image("other"))
		since := advance(time.Second)
		for _, q := range []admin.UndeleteQuery{{Reference: "v1"}, {Reference: image("index").Digest[:20]}, {Since: since}} {
			deleteLayer()
			f.remove(image("index"))
			_, _, err := New(f, nil).PlanUndelete(f.Context(), admin.UndeleteQuery{Repository: "app", Reference: "sha256:"})
			f.wantError(err, "give more of the digest")
			got := f.undelete(q).Images
			if len(got) != 1 || got[0].Platforms != 1 || got[0].Attachments != 2 || len(got[0].Tags) != 2 || !got[0].Until.After(since) {
				f.Errorf("%+v: got %+v", q, got)
			}
			f.want(wholeImage, "v1", "latest", cosignTag("index", ".sig"))
		}
		for _, q := range []admin.UndeleteQuery{{Reference: layer.String()}, {Since: since}} {
			deleteLayer()
			got := f.undelete(q).Images
			if _, err := f.BlobHere("app", layer); err != nil || len(got) != 1 || !got[0].Blob || got[0].Digest != layer {
				f.Errorf("%+v: got %+v, %v", q, got, err)
			}
		}
		for reference, want := range map[string]string{"v1": "moves no tag", "v9": "no deleted tag", image("index").Digest: "is not deleted", image("none").Digest: "has no deleted image"} {
			_, _, err := New(f, nil).PlanUndelete(f.Context(), admin.UndeleteQuery{Repository: "app", Reference: reference})
			f.wantError(err, want)
		}
	})
}

func TestBlobDoesNotHideThatImagesAreLeftToUndelete(t *testing.T) {
	p := undeletePlan{result: admin.Undeletion{More: true}}
	p.addBlob(digest.FromString("blob"))
	if !p.result.More {
		t.Error("the client would not ask for the rest")
	}
}
