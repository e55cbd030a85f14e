package web_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"net/http"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func (r *registry) apply(document string) {
	r.t.Helper()
	r.operate(http.MethodPut, "policy", json.RawMessage(document))
}

// requireSignatures makes the tags stable need the signature of a new key.
func (r *registry) requireSignatures() {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		r.t.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		r.t.Fatal(err)
	}
	r.operate(http.MethodPut, "policy", map[string]any{
		"signers": []admin.Signer{{Name: "release", Keys: string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}))}},
		"require": []admin.Requirement{{Repositories: []string{"team-a/**", "prod/**"}, Tags: []string{"stable"}, SignedBy: "release"}},
	})
}

func TestPreviewsKnowTheRequiredSignatures(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.release("v1")
		root := r.logIn("root")
		r.requireSignatures()

		root.previewTag("team-a/api:v1", "stable").want(403, "release")
		root.previewTag("team-a/api:v1", "prod/api:stable").want(403, "release")
		root.previewTag("team-a/api:v1", "prod/api:test").want(200)
		root.follow(root.get(stablePage), "Delete the tag…").want(200, "could not be restored").lacks("you can restore")
	})
}

func TestASignatureOfAnUnknownKeyIsCalledSo(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		image := r.pushImage("", "app", "v1", "")
		payload := r.pushBlob("app", "application/vnd.dev.cosign.simplesigning.v1+json", "payload", "")
		r.pushManifest("app", "sha256-"+image.Encoded()+".sig", "{}", payload, "")
		r.browser().get("/images/app:v1").want(200, "signed, not verified")

		r.requireSignatures()
		r.browser().get("/images/app:v1").want(200, "signed, but by no configured signer").lacks("not verified")
	})
}

func TestAFormEndsOnAPageThatItsAccountMaySee(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.apply(`{"rules": [{"who": ["ann"], "repositories": ["team-a/**"], "allow": ["pull", "push", "delete"]},
			{"who": ["ann"], "repositories": ["prod/**"], "allow": ["push"]}]}`)
		ann := r.logIn("ann")

		ann.press(ann.previewTag("team-a/api:v1", "prod/api:v1").findForm("Promote")).want(200, "was promoted")
		preview := ann.follow(ann.get("/images/team-a/api:v1"), "Delete the tag…").want(200, "may not list").lacks("you can restore")
		ann.press(preview.findForm("Delete the tag")).want(200, "team-a/api:v1 was deleted")
	})
}

func TestUndoingARollbackIsCalledARelease(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.release("v1", "v2")
		root := r.logIn("root")

		back := root.follow(root.get("/activity"), "Undo…").want(200, "Roll back to the release").lacks("no rollback")
		root.press(back.findForm("Move 1 tag")).leads("/activity")
		root.follow(root.get("/activity").lacks("Roll back"), "Undo…").want(200, " again?", "This is no rollback").lacks("Roll back to")
	})
}

func TestARestoredTagKeepsItsPusher(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newGuarded(t)
		r.apply(`{"rules": [{"who": ["ann"], "repositories": ["**"], "allow": ["pull", "push", "list", "delete"]}]}`)
		ann := r.logIn("ann")
		time.Sleep(5 * time.Minute)

		r.operate(http.MethodDelete, "tags?repo=team-a/api&ref=v1", nil)
		ann.press(ann.get("/images/team-a/api").findForm("Restore")).want(303)
		ann.get("/images/team-a/api:v1").want(200, "5 min ago</time> by root.", `restored <span class="soft">by ann`)
		r.getAs("ann", "/flotilla/v1/tags?repo=team-a/api").want(200, `"account":"root"`)
	})
}
