package e2e

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// filler returns a blob of that many KiB, which differs for each letter.
func filler(letter string, kib int) string { return strings.Repeat(letter, kib<<10) }

// offerImage uploads a config, and expects the status want for an image of it. It returns the response.
func (r registry) offerImage(repo, ref, config, moreFields string, want int) string {
	r.t.Helper()
	r.request("POST", repo+"/blobs/uploads/?digest="+digest.FromString(config).String(), "", config, 201)
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[]%s}`, oci.TypeImage, describeContent("text/plain", config), moreFields)
	return r.request("PUT", repo+"/manifests/"+ref, oci.TypeImage, body, want)
}

// browse returns a page or the metrics, as a client without an account gets them.
func (r registry) browse(path string) string {
	r.t.Helper()
	req, err := http.NewRequest(http.MethodGet, "http://"+r.addr+path, nil)
	if err != nil {
		r.t.Fatal(err)
	}
	req.Header.Set("Accept", "text/html")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		r.t.Fatal(err)
	}
	return string(body)
}

func requireTexts(t *testing.T, got string, want ...string) {
	t.Helper()
	for _, text := range want {
		if !strings.Contains(got, text) {
			t.Fatalf("want %q in\n%s", text, got)
		}
	}
}

func TestSpaceAndQuotas(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	old := r.pushImage("team/app", "latest", filler("a", 1024), "")
	image := r.pushImage("team/app", "latest", filler("b", 2048), "")
	r.pushImage("other", "big", filler("c", 2048), "")
	r.ok("space", "team/app    3.0 MiB  1                1.0 MiB", "TOTAL       5.0 MiB")
	r.ok("space --untagged team/app", shortOf(old)+"  1.0 MiB", "1.0 MiB of 3.0 MiB in 1 untagged image")
	r.ok("gc --dry-run", "up to 1.0 MiB are in 1 untagged image")
	r.ok("gc --dry-run --json", `"untaggedImages":1`)
	r.no("space none --json", "no repository matches")
	r.no("space --untagged", "needs the name of one repository")

	r.no("quota set team/** much", "must be a size")
	r.no("quota set team/** 0", "for no limit, remove it")
	r.no("quota set Team 1GiB", "not a repository pattern")
	r.no("quota remove team/**", "there is no quota")
	r.no("apply -f "+r.save("bad.yaml", "quotas:\n  - {repositories: [a], bytes: 50%}\n"), "bytes must be a size")
	r.ok("apply -f "+r.save("quotas.yaml", "quotas:\n  - {repositories: ['team/**'], bytes: 3.25MiB}\n"), "quota: team/** 3328KiB")
	r.ok("get --all", "bytes: 3328KiB")

	const figures = "3.0 MiB of 3.3 MiB"
	requireTexts(t, r.offerImage("team/new", "v1", filler("d", 512), "", 403),
		"DENIED", "quota exceeded: team/** uses "+figures+", and this image adds 512 KiB; 1.0 MiB are in untagged images")
	r.ok("quota list", "team/**  3.0 MiB  3.3 MiB  92%           1.0 MiB") // the refused push uses nothing
	requireTexts(t, r.browse("/space"), figures, "team/app")
	requireTexts(t, r.browse("/space/team/app"), figures, digest.FromString(old).String())
	requireTexts(t, r.browse("/images/team/app"), "3.0 MiB, with 1.0 MiB in 1 untagged image")
	r.ok("status", "a quota is 92 % used")
	r.no("tag other:big team/app:big", "quota exceeded")

	// A mount is free, but not the image that uses it.
	big := filler("c", 2048)
	r.request("POST", "team/app/blobs/uploads/?from=other&mount="+digest.FromString(big).String(), "", "", 201)
	understated := fmt.Sprintf(`{"schemaVersion":2,"config":{"mediaType":"text/plain","digest":%q,"size":1},"layers":[]}`, digest.FromString(big))
	requireTexts(t, r.request("PUT", "team/app/manifests/understated", oci.TypeImage, understated, 403), "this image adds 2.0 MiB")
	r.offerImage("team/app", "mounted", big, "", 403)
	r.offerImage("team/app", "shared", filler("b", 2048), `,"annotations":{"a":"b"}`, 201)

	// Attachments have a reserve, which ends.
	subject := `,"subject":` + describeContent(oci.TypeImage, image)
	r.offerImage("team/app", "sbom", filler("e", 512), subject, 201)
	r.offerImage("team/app", oci.AttachmentTags(digest.FromString(image))[0], "signature", "", 201)
	r.offerImage("team/app", "huge", filler("f", 1024), subject, 403)

	// Beyond the limit, only what adds nothing is accepted.
	r.ok("quota set team/** 2MiB", "uses 3.5 MiB already")
	requireTexts(t, r.request("POST", "team/app/blobs/uploads/", "", "", 403), "uses 3.5 MiB of 2.0 MiB")
	r.request("PUT", "team/app/manifests/again", oci.TypeImage, image, 201)
	r.ok("tag team/app:latest stable")
	r.pushImage("other", "free", "outside the quota", "")

	// Deleting frees the bytes at once.
	r.ok("quota set team/** 3584KiB")
	r.offerImage("team/new", "v1", filler("d", 512), "", 403)
	r.request("DELETE", "team/app/manifests/"+digest.FromString(old).String(), "", "", 202)
	fitting := r.pushImage("team/new", "v1", filler("d", 512), "")

	// Every matching quota applies, and a restore ignores them.
	r.ok("backup --with-blobs backup.tar")
	r.ok("quota set team/new spare 1KiB")
	r.offerImage("team/new", "v2", "small", "", 403)
	r.request("DELETE", "team/new/manifests/"+digest.FromString(fitting).String(), "", "", 202)
	r.ok("restore backup.tar --repo team/new --yes")
	r.wantImage("team/new", "v1", fitting, filler("d", 512))
	r.ok("quota remove spare,team/new")

	requireTexts(t, r.browse("/metrics"), `flotilla_quota_limit_bytes{quota="team/**"} 3.670016e+06`, "flotilla_quota_refusals_total 8")
	r.ok("user add ann --password-stdin")
	if public := r.browse("/metrics"); strings.Contains(public, "team") || !strings.Contains(public, `flotilla_quota_used_bytes{quota="(private)"}`) {
		t.Errorf("the public metrics name a repository, or lack the quota:\n%s", public)
	}
}

// TestPromoteMirroredImage: the copy has the upstream's signatures, and does not depend on the upstream.
func TestPromoteMirroredImage(t *testing.T) {
	t.Parallel()
	upstream, r := asOperator(t), asOperator(t)
	layer := filler("a", 600)
	image := upstream.pushImage("app", "", layer, "")
	index := upstream.push(fmt.Sprintf(`{"schemaVersion":2,"manifests":[%s]}`, describeContent(oci.TypeImage, image)), "v1")
	sbom := upstream.pushImage("app", "", "packages", `,"subject":`+describeContent(oci.TypeImage, image))
	signatureTag := oci.AttachmentTags(digest.FromString(index))[0]
	signature := upstream.pushImage("app", signatureTag, "signature", "")
	r.ok("upstream add outside.example --url http://" + upstream.addr)
	r.ok("quota set outside.example/** 1MiB", "cached layers do not count")
	r.ok("quota list", "outside.example/** covers mirrored repositories: their cached layers do not count")

	r.ok("tag outside.example/app:v1 prod/app:v1", "prod/app:v1 is now "+digest.FromString(index).String()+", with 1 platform and 2 attachments")
	r.no("tag prod/app:v1 outside.example/app:mine", "mirrored")
	r.no("tag outside.example/app:none prod/app:v2", "none")
	r.ok("upstream remove outside.example")
	r.wantImage("prod/app", digest.FromString(image).String(), image, layer)
	r.wantImage("prod/app", digest.FromString(sbom).String(), sbom, "packages")
	r.wantImage("prod/app", signatureTag, signature, "signature")
	r.ok("space prod/app", "  0                0 B")
}
