package fleet

import (
	"fmt"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/offer"
)

func TestAFallbackWithoutThePinsPlatformIsTheLastResort(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := versionLab{testMesh: newTestMesh(t, 100), folder: "shop", images: map[string]digest.Digest{}}
		l.addSite("shop", "**")
		for i, architecture := range []string{"arm64", "amd64", "arm64"} {
			tag := fmt.Sprint(i + 1)
			d := l.push("shop/a", "", tag, "")
			child, err := l.catalog.ManifestHere("shop/a", d)
			l.must(err)
			const entry = `{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":%q}}`
			index := fmt.Sprintf(`{"schemaVersion":2,"manifests":[`+entry+`]}`, oci.TypeImage, d, len(child.Body), architecture)
			l.want(l.send(0, "PUT", "/v2/shop/a/manifests/"+tag, basic("root", rootPassword), index, "Content-Type", oci.TypeIndex), 201, "")
			l.images["a:"+tag] = digest.FromString(index)
			l.pin(admin.SitePin{Site: "shop", List: "pods", Names: admin.NameList("shop/a:" + tag), Platforms: []string{"linux/arm64"}})
		}
		for blocked, want := range map[string]string{"a:3": "!a:3 a:1", "a:1 a:3": "!a:3 a:2"} {
			l.blockImages(blocked)
			if got := l.readList(); got != want {
				t.Errorf("with %s blocked: got %s, want %s", blocked, got, want)
			}
		}
	})
}

func TestAFallbackThatAListOmitsIsNotAnnounced(t *testing.T) {
	t.Parallel()
	for others, want := range map[int]int{sitelist.MaxImages - 1: 1, sitelist.MaxImages: 0} {
		filler := offer.Repository{Name: "other"}
		for i := range others {
			filler.Images = append(filler.Images, sitelist.Image{Repo: "other", Tag: fmt.Sprint(i)})
		}
		forAll := offer.Pin{SitePin: admin.SitePin{Site: "*"}}
		pin := &offer.Result{Pin: forAll}
		pin.Repos = []offer.Repository{{Name: "app", Fallback: []sitelist.Image{{Repo: "app", Tag: "v1"}}}}
		shop := &site{name: "shop", allow: parseRights([]string{"**"})}
		dropOmittedFallbacks([]*offer.Result{pin, {Pin: forAll, Repos: []offer.Repository{filler}}}, []*site{shop})
		if len(pin.Repos[0].Fallback) != want {
			t.Errorf("beside %d tags, the fallback is %v", others, pin.Repos[0].Fallback)
		}
	}
}

func TestTheImageOfAMovingTagStaysWithItsVersion(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := versionLab{testMesh: newTestMesh(t, 100), folder: "shop", images: map[string]digest.Digest{}}
		l.images["b@0"] = l.push("shop/b", "stable", "before the list", "")
		for i, tag := range []string{"1", "2", "2", "2"} {
			word := fmt.Sprint("b@", i+1)
			l.images[word] = l.push("shop/b", "stable", word, "")
			l.images["a:"+tag] = l.push("shop/a", tag, tag, "")
			l.pin(admin.SitePin{Site: "shop", List: "pods", Together: true, Names: admin.NameList("shop/b:stable\nshop/a:" + tag)})
			time.Sleep(time.Second)
		}
		l.blockImages("")
		if kept := l.listKept(1); kept != "a:1 b@1" {
			t.Errorf("kept %s", kept)
		}
	})
}
