package e2e

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func releaseKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)) }

// saveRequirement returns a document by which the tags v* below pos/ need a signature by releaseKey.
func (r registry) saveRequirement() string {
	der, _ := x509.MarshalPKIXPublicKey(releaseKey().Public())
	r.save("release.pub", string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})))
	return r.save("require.yaml", "signers: [{name: release, keysFrom: {file: release.pub}}]\nrequire: [{repositories: ['pos/**'], tags: ['v*'], signedBy: release}]")
}

// signRelease signs a manifest of pos/till as cosign 3 does, or as cosign 2.
func (r registry) signRelease(manifest string, isBundle bool) {
	image, encode := digest.FromString(manifest), base64.StdEncoding.EncodeToString
	content := fmt.Sprintf(`{"critical":{"image":{"docker-manifest-digest":%q},"type":"cosign container image signature"}}`, image)
	mediaType, ref, subject := "application/vnd.dev.cosign.simplesigning.v1+json", oci.ReferrersTag(image)+".sig", ""
	signature := encode(ed25519.Sign(releaseKey(), []byte(content)))
	if isBundle {
		statement := fmt.Appendf(nil, `{"subject":[{"digest":{"sha256":%q}}],"predicateType":"https://sigstore.dev/cosign/sign/v1"}`, image.Encoded())
		signature = encode(ed25519.Sign(releaseKey(), fmt.Appendf(nil, "DSSEv1 28 application/vnd.in-toto+json %d %s", len(statement), statement)))
		content = fmt.Sprintf(`{"dsseEnvelope":{"payloadType":"application/vnd.in-toto+json","payload":%q,"signatures":[{"sig":%q}]}}`, encode(statement), signature)
		mediaType, subject = "application/vnd.dev.sigstore.bundle.v0.3+json", `,"subject":`+describeContent(oci.TypeImage, manifest)
	}
	r.request("POST", "pos/till/blobs/uploads/?digest="+digest.FromString(content).String(), "", content, 201)
	layer := fmt.Sprintf(`{"annotations":{"dev.cosignproject.cosign/signature":%q},%s`, signature, describeContent(mediaType, content)[1:])
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%[2]s]%s}`, oci.TypeImage, layer, subject)
	if isBundle {
		ref = digest.FromString(body).String()
	}
	r.request("PUT", "pos/till/manifests/"+ref, oci.TypeImage, body, 201)
}

// TestRequiredSignatures moves three images that are older than the rule: v0 is unsigned, and v2 and v3 are signed.
func TestRequiredSignatures(t *testing.T) {
	t.Parallel()
	const refusal = "tag pos/till:v0 needs a signature by release"
	r, dir := asOperator(t), t.TempDir()
	unsigned := r.pushImage("pos/till", "v0", "unsigned", "")
	r.signRelease(r.pushImage("pos/till", "v2", "cosign 2", ""), false)
	r.signRelease(r.pushImage("pos/till", "v3", "cosign 3", ""), true)
	expectOnlySignedTags := func(r registry, repo string) {
		t.Helper()
		for tag, status := range map[string]int{"v0": 404, "v2": 200, "v3": 200} {
			r.request("GET", repo+"/manifests/"+tag, "", "", status)
		}
	}
	revision := regexp.MustCompile(`revision\W+([\w-]+)`).FindStringSubmatch(r.ok("get --all"))[1]
	r.ok("apply --dry-run -f "+r.saveRequirement(), refusal)
	r.ok("apply -f "+r.saveRequirement(), "signer: release")
	r.ok("get --all", revision+"-", "signedBy: release") // the released sections keep their positions
	r.no("verify", refusal)
	r.ok("inspect pos/till:v2", "verified, by release")
	requireTexts(t, r.browse("/images/pos/till:v3"), "signed by release")
	r.request("GET", "pos/till/manifests/v0", "", "", 200)
	requireTexts(t, r.offerImage("pos/till", "v0", "another", "", 403), refusal)
	requireTexts(t, r.browse("/metrics"), "flotilla_signature_checks_refused_total 1")
	r.ok("backup --with-blobs " + dir + "/backup.tar")
	r.ok("bundle export " + dir + "/bundle --repo pos/till")

	r.no("tag pos/till:v0 pos/copy:v0", "needs a signature")
	r.ok("tag pos/till:v2 pos/copy:v2")
	r.ok("tag pos/till:v3 pos/copy:v3")
	expectOnlySignedTags(r, "pos/copy")

	for _, bringBack := range []string{"undelete --all pos/till", "restore --yes --repo pos/till " + dir + "/backup.tar"} {
		r.ok("rm --yes --all pos/till")
		r.no(bringBack, refusal)
		expectOnlySignedTags(r, "pos/till")
		r.request("GET", "pos/till/manifests/"+digest.FromString(unsigned).String(), "", "", 200)
	}
	r.ok("verify", "4 passed, 0 failed")

	other := asOperator(t)
	other.ok("restore --yes " + dir + "/backup.tar")
	other.no("verify", refusal)
	other.ok("rm --yes --all pos/till")
	other.ok("bundle trust " + strings.TrimSpace(r.ok("bundle key")) + " --allow pos/**")
	other.no("bundle import "+dir+"/bundle", refusal)
	expectOnlySignedTags(other, "pos/till")

	other.ok("upstream add up.example --url http://" + r.addr)
	other.no("apply -f "+other.save("all.yaml", "require: [{repositories: ['**'], signedBy: release}]"), "would match mirrored repositories")
	other.ok("tag up.example/pos/till:v2 pos/mirrored:v2")
	other.ok("tag up.example/pos/till:v3 pos/mirrored:v3")
	other.ok("inspect up.example/pos/till:v3", "verified, by release")
	other.ok("apply -f " + other.save("next.yaml", "require: [{repositories: [next.example/app], signedBy: release}]"))
	other.no("upstream add next.example --url http://"+r.addr, "would match mirrored repositories")
}
