package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/sigstoretest"
)

const (
	keylessIssuer  = "https://issuer.example"
	sharedWorkflow = "https://git.example/acme/flows/.github/workflows/build.yml"
	tillSource     = "https://git.example/acme/till"
)

// keylessRegistry is a registry with a Sigstore of its own.
type keylessRegistry struct {
	registry
	sigstore sigstoretest.Instance
}

func newKeylessRegistry(t *testing.T) keylessRegistry {
	return keylessRegistry{asOperator(t), sigstoretest.New()}
}

// applySigner makes the tag stable need a signature by an identity with these fields, and returns the command's output.
func (r keylessRegistry) applySigner(fields string, want ...string) string {
	r.t.Helper()
	return r.ok("apply -f "+r.saveSigner(fields), want...)
}

// saveSigner returns the file with the document of applySigner.
func (r keylessRegistry) saveSigner(fields string) string {
	document := fmt.Sprintf("signers: [{name: ci, issuer: %q, trustedRoot: %q, %s}]\n", keylessIssuer, r.sigstore.TrustedRoot(), fields)
	document += "require: [{repositories: ['pos/**'], tags: [stable], signedBy: ci}]"
	return r.save("mesh.yaml", document)
}

// pushSigned pushes an image to pos/till, with a signature by id.
func (r keylessRegistry) pushSigned(tag string, id sigstoretest.Identity) {
	id.Issuer = keylessIssuer
	manifest := r.pushImage("pos/till", tag, tag, "")
	const statement = `{"subject":[{"digest":{"sha256":%q}}],"predicateType":"https://sigstore.dev/cosign/sign/v1"}`
	bundle := r.sigstore.SignBundle(id, fmt.Appendf(nil, statement, digest.FromString(manifest).Encoded()))
	r.request("POST", "pos/till/blobs/uploads/?digest="+digest.FromBytes(bundle.Content).String(), "", string(bundle.Content), 201)
	layer := describeContent(bundle.MediaType, string(bundle.Content))
	body := fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[%[1]s],"subject":%s}`, layer, describeContent(oci.TypeImage, manifest))
	r.request("PUT", "pos/till/manifests/"+digest.FromString(body).String(), oci.TypeImage, body, 201)
}

func TestSignerLimitsTheRefThatWasBuilt(t *testing.T) {
	t.Parallel()
	r := newKeylessRegistry(t)
	for tag, ref := range map[string]string{"release": "refs/tags/v3", "pull": "refs/pull/7/merge", "branch": "refs/heads/refs/tags/v3"} {
		r.pushSigned(tag, sigstoretest.Identity{Subject: sharedWorkflow + "@refs/tags/v1", Source: tillSource, SourceRef: ref})
	}
	r.applySigner("subject: "+sharedWorkflow+"@refs/tags/*, source: "+tillSource+", sourceRef: refs/tags/*", "sourceRef refs/tags/*")
	r.no("tag pos/till:pull stable", `sourceRef "refs/pull/7/merge"`)
	r.no("tag pos/till:branch stable", `sourceRef "refs/heads/refs/tags/v3"`)
	r.ok("tag pos/till:release stable")
	r.ok("get --all", "source: "+tillSource+"\n", "sourceRef: refs/tags/*")
	r.requireExportApplies()
}

func TestSignerThatOnlySeemsToLimitTheRefIsRefused(t *testing.T) {
	t.Parallel()
	r := newKeylessRegistry(t)
	r.pushSigned("pull", sigstoretest.Identity{Subject: sharedWorkflow + "@refs/tags/v1", Source: tillSource, SourceRef: "refs/pull/7/merge"})
	fields := "subject: " + sharedWorkflow + "@refs/tags/*, source: " + tillSource

	r.no("apply -f "+r.saveSigner(fields+"@refs/pull/*"), "signer ci has a ref in its source")
	r.no("apply -f "+r.saveSigner(fields), "signer ci accepts builds of every branch")

	r.applySigner(fields + `, sourceRef: "*"`)
	r.ok("tag pos/till:pull stable")
	r.ok("verify", "1 passed")

	r.applySigner("subject: "+sharedWorkflow+"@refs/tags/*", "if the workflow of the signer ci is reusable")
}

func TestAdvisedSourceIsAccepted(t *testing.T) {
	t.Parallel()
	const pipeline = "https://ci.example/api/v2/projects/1/pipeline-definitions/2"
	r := newKeylessRegistry(t)
	for i, source := range []string{"git.example/acme/till", "git@git.example:acme/till.git", tillSource + strings.Repeat("/group", 50)} {
		tag := fmt.Sprint("build", i)
		r.pushSigned(tag, sigstoretest.Identity{Subject: pipeline, Source: source})
		r.applySigner("subject: " + pipeline)
		refusal, _ := r.run("", "tag", "pos/till:"+tag, "stable")
		advice := regexp.MustCompile(`source: "[^"]+"`).FindString(refusal)
		r.applySigner("subject: "+pipeline+", sourceRef: '*', "+advice, source)
		r.ok("tag pos/till:" + tag + " stable")
	}
}
