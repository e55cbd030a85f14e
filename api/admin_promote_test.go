package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const promotePath = "/flotilla/v1/tags/promote"

func promotion(from, image, repo, tag string) string {
	return fmt.Sprintf(`{"from":%q,"image":%q,"repository":%q,"tag":%q}`, from, image, repo, tag)
}

// confirmingBlobs records what it is asked to confirm in two zones.
type confirmingBlobs struct {
	api.Blobs

	mu         sync.Mutex
	isZoneDown bool
	confirmed  []digest.Digest
	onConfirm  func()
}

func (*confirmingBlobs) HasLiveCopy(context.Context, digest.Digest) bool { return true }

func (b *confirmingBlobs) ConfirmInTwoZones(_ context.Context, list func() ([]digest.Digest, error)) (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isZoneDown {
		return oci.ErrUnavailable
	}
	if b.onConfirm != nil {
		b.onConfirm()
	}
	b.confirmed, err = list()
	return err
}

func (b *confirmingBlobs) setZoneDown(isDown bool) (confirmed []digest.Digest) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isZoneDown = isDown
	return b.confirmed
}

func TestPromotionTakesAllParts(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		blobs := new(confirmingBlobs)
		n := newNode(t, func(cfg *api.Config, _ *metadata.Cluster) { blobs.Blobs, cfg.Blobs = cfg.Blobs, blobs })
		var refs []string
		put := func(repo, ref, mediaType, body string) string {
			t.Helper()
			if ref == "" {
				ref = digest.FromString(body).String()
			}
			n.do(t, "PUT", "/v2/"+repo+"/manifests/"+ref, head{"Content-Type": mediaType}, body).want(t, 201, nil)
			refs = append(refs, ref)
			return body
		}
		names := []string{"amd", "provenance", "sbom", "signature of sbom", "large"}
		amd := put("dev", "", oci.TypeImage, n.image(t, "dev", "amd", ""))
		provenance := put("dev", "", oci.TypeImage, n.image(t, "dev", "provenance", ""))
		attestation := strings.TrimSuffix(descriptor(oci.TypeImage, provenance), "}") + `,"platform":{"os":"unknown","architecture":"unknown"}}`
		index := put("dev", "", oci.TypeIndex, fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[%s,%s]}`, oci.TypeIndex, descriptor(oci.TypeImage, amd), attestation))
		sbom := put("dev", "", oci.TypeImage, n.image(t, "dev", "sbom", `,"annotations":{"a":"b"},"subject":`+descriptor(oci.TypeImage, amd)))
		put("dev", oci.AttachmentTags(digest.FromString(sbom))[0], oci.TypeImage, n.image(t, "dev", "signature of sbom", ""))
		large := put("dev", oci.AttachmentTags(digest.FromString(index))[1], oci.TypeImage, n.image(t, "dev", "large", `,"padding":"`+strings.Repeat("x", 300<<10)+`"`))
		other := n.pushImage(t, "dev", "other", "other")
		request := promotion("dev", digest.FromString(index).String(), "prod", "v1")

		blobs.setZoneDown(true)
		n.do(t, "POST", promotePath, nil, request).refused(t, 503, "UNAVAILABLE")
		n.do(t, "GET", "/v2/prod/tags/list", nil, nil).refused(t, 404, "NAME_UNKNOWN")
		blobs.setZoneDown(false)

		if got := n.do(t, "POST", promotePath, nil, request).want(t, 200, nil); !strings.Contains(got.body, `"platforms":1,"attachments":4}`) {
			t.Errorf("got %s", got.body)
		}
		confirmed := blobs.setZoneDown(false)
		for _, ref := range refs {
			want := n.do(t, "GET", "/v2/dev/manifests/"+ref, nil, nil)
			if got := n.do(t, "GET", "/v2/prod/manifests/"+ref, nil, nil).want(t, 200, head{"Content-Type": want.header.Get("Content-Type")}); got.body != want.body {
				t.Errorf("%s differs", ref)
			}
		}
		for _, name := range names {
			layer := digest.FromString("layer of " + name)
			n.do(t, "GET", "/v2/prod/blobs/"+layer.String(), nil, nil).want(t, 200, nil)
			if !slices.Contains(confirmed, layer) {
				t.Errorf("the layer of %s was not confirmed", name)
			}
		}
		if !slices.Contains(confirmed, digest.FromString(large)) {
			t.Error("the large manifest was not confirmed")
		}
		referrers := "/referrers/" + digest.FromString(amd).String()
		if got, want := n.do(t, "GET", "/v2/prod"+referrers, nil, nil), n.do(t, "GET", "/v2/dev"+referrers, nil, nil); got.body != want.body {
			t.Errorf("got referrers %s, want %s", got.body, want.body)
		}
		n.do(t, "GET", "/v2/prod/manifests/v1", nil, nil).want(t, 200, head{"Docker-Content-Digest": digest.FromString(index).String()})
		n.do(t, "GET", "/v2/prod/manifests/"+other.String(), nil, nil).want(t, 404, nil)
		n.do(t, "POST", promotePath, nil, request).want(t, 200, nil) // repeating it is no error

		n.do(t, "DELETE", "/v2/dev/blobs/"+digest.FromString("layer of sbom").String(), nil, nil).want(t, 202, nil)
		n.do(t, "POST", promotePath, nil, strings.Replace(request, "prod", "third", 1)).refused(t, 400, "MANIFEST_BLOB_UNKNOWN")
		n.do(t, "GET", "/v2/third/tags/list", nil, nil).refused(t, 404, "NAME_UNKNOWN")

		simnet.RunRow(t, "no signature of the target is lost", func(t *testing.T) {
			tag := oci.AttachmentTags(other)[0]
			sign := func(repo string, keys ...string) string {
				n.pushBlob(t, repo, "payload")
				var layers []string
				for _, key := range keys { // as with cosign, only the annotations differ
					layers = append(layers, strings.TrimSuffix(descriptor("text/plain", "payload"), "}")+`,"annotations":{"signature":"`+key+`"}}`)
				}
				return put(repo, tag, oci.TypeImage, fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]}`,
					oci.TypeImage, descriptor("text/plain", "payload"), strings.Join(layers, ",")))
			}
			promote := func(status int, want string) {
				t.Helper()
				n.do(t, "POST", promotePath, nil, promotion("dev", "other", "prod", "v2")).want(t, status, nil)
				if got := n.do(t, "GET", "/v2/prod/manifests/"+tag, nil, nil); got.body != want {
					t.Errorf("got %s, want %s", got.body, want)
				}
			}
			sign("dev", "ci")
			promote(409, sign("prod", "release"))
			n.do(t, "GET", "/v2/prod/manifests/v2", nil, nil).want(t, 404, nil)
			promote(200, sign("prod", "ci", "release"))
			promote(200, sign("dev", "ci", "release", "audit"))
		})

		simnet.RunRow(t, "referrers of several pages, but no tag of the image's own digest", func(t *testing.T) {
			body := n.image(t, "dev", "annotated", "")
			ownTag := oci.ReferrersTag(digest.FromString(body))
			put("dev", ownTag, oci.TypeImage, body)
			for i := range 14 {
				put("dev", "", oci.TypeImage, n.image(t, "dev", "note", `,"annotations":{"a":"`+strings.Repeat("x", 250<<10+i)+`"},"subject":`+descriptor(oci.TypeImage, body)))
			}
			if got := n.do(t, "POST", promotePath, nil, promotion("dev", ownTag, "prod", "v3")).want(t, 200, nil); !strings.Contains(got.body, `"attachments":14`) {
				t.Errorf("got %s", got.body)
			}
			n.do(t, "GET", "/v2/prod/manifests/"+ownTag, nil, nil).want(t, 404, nil)
		})

		simnet.RunRow(t, "a tag that becomes immutable meanwhile stays", func(t *testing.T) {
			blobs.mu.Lock()
			blobs.onConfirm = func() { n.apply(t, `immutable: [{repositories: [prod], tags: [v1]}]`) }
			blobs.mu.Unlock()
			n.do(t, "POST", promotePath, nil, promotion("dev", "other", "prod", "v1")).refused(t, 403, "DENIED")
		})
	})
}

func TestPromotionFollowsThePolicy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, audit := guarded(t)
		n.stock(t, "team-b/shared", "latest")
		n.stock(t, "team-b/private", "latest")
		n.stock(t, "team-a/app", "v1")
		for _, row := range []struct {
			what, request string
			who           head
			status        int
		}{
			{"anonymous", promotion("team-b/shared", "latest", "team-a/app", "x"), as(""), 401},
			{"no pull of the source", promotion("team-b/private", "latest", "team-a/app", "x"), as(alice), 403},
			{"no hint that the source is missing", promotion("team-b/none", "latest", "team-a/app", "x"), as(alice), 403},
			{"no push to the target", promotion("team-a/app", "v1", "team-b/shared", "x"), as(alice), 403},
			{"a token for the target only", promotion("team-b/shared", "latest", "team-a/app", "x"), n.token(t, alice, "repository:team-a/app:pull,push"), 401},
			{"an immutable tag", promotion("team-b/shared", "latest", "team-a/app", "v1"), as(alice), 403},
			{"a missing tag", promotion("team-b/shared", "none", "team-a/app", "x"), as(alice), 404},
			{"a bad name", promotion("team-b/shared", "latest", "Team", "x"), as(alice), 400},
			{"a bad tag", promotion("team-b/shared", "latest", "team-a/app", ""), as(alice), 400},
			{"a new immutable tag", promotion("team-b/shared", "latest", "team-a/app", "v2"), as(alice), 200},
		} {
			if got := n.do(t, "POST", promotePath, row.who, row.request); got.status != row.status {
				t.Errorf("%s: got %d %s, want %d", row.what, got.status, got.body, row.status)
			}
		}
		if got := n.do(t, "GET", "/flotilla/v1/history?n=1", as(alice), nil); !strings.Contains(got.body, `"account":"alice","change":"set","repository":"team-a/app","tags":["v2"]`) {
			t.Errorf("history: %s", got.body)
		}
		if !strings.Contains(audit.String(), `"reference":"v1","from":"team-b/shared"`) {
			t.Errorf("audit log: %s", audit)
		}
		if got := n.do(t, "GET", "/flotilla/v1/space", as(alice), nil).want(t, 200, nil); !strings.Contains(got.body, "team-a/app") || strings.Contains(got.body, "team-b") {
			t.Errorf("space: %s", got.body)
		}
	})
}

func TestUntaggedImagesAreListedInPages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, nil)
		n.pushImage(t, "dev", "one", "")
		n.pushImage(t, "dev", "two", "")
		n.pushImage(t, "dev", "three", "")
		const list = "/flotilla/v1/space/untagged?repo=dev"
		first := n.do(t, "GET", list+"&n=1", nil, nil).want(t, 200, nil).body
		_, last, _ := strings.Cut(first, `"digest":"`)
		last, _, _ = strings.Cut(last, `"`)
		rest := n.do(t, "GET", list+"&last="+last, nil, nil).want(t, 200, nil).body
		if !strings.Contains(first, `"untaggedImages":3`) || !strings.Contains(first, `"more":true`) || strings.Count(rest, "sha256:") != 2 || strings.Contains(rest, last) {
			t.Errorf("got %s and %s", first, rest)
		}
		n.do(t, "GET", list+"&last="+digest.FromString("gone").String(), nil, nil).refused(t, 409, "CONFLICT")
	})
}
