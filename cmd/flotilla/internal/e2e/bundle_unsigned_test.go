package e2e

import (
	"archive/tar"
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node"
)

// imageStore has the files of an OCI layout, as Hauler and cosign save write it.
type imageStore fstest.MapFS

func (s imageStore) addFile(name, content string) {
	s[name] = &fstest.MapFile{Data: []byte(content), Mode: 0o600}
}

func (s imageStore) addBlob(content string) (name string) {
	name = "blobs/sha256/" + digest.FromString(content).Encoded()
	s.addFile(name, content)
	return name
}

// addManifest returns a manifest with a layer for each name. Like cosign's signatures, they differ only in an annotation.
func (s imageStore) addManifest(moreFields string, names ...string) string {
	s.addBlob("{}")
	var layers []string
	for _, name := range names {
		layers = append(layers, annotateDescriptor(describeContent("text/plain", "{}"), fmt.Sprintf(`"name":%q`, name)))
	}
	manifest := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s]%s}`,
		oci.TypeImage, describeContent("text/plain", "{}"), strings.Join(layers, ","), moreFields)
	s.addBlob(manifest)
	return manifest
}

func annotateDescriptor(descriptor, annotations string) string {
	return strings.TrimSuffix(descriptor, "}") + `,"annotations":{` + annotations + "}}"
}

// setIndex lists manifests by their kinds, all under one name.
func (s imageStore) setIndex(name string, manifests map[string]string) {
	var entries []string
	for kind, manifest := range manifests {
		annotations := fmt.Sprintf(`"kind":%q,"org.opencontainers.image.ref.name":%q`, kind, name)
		entries = append(entries, annotateDescriptor(describeContent(oci.TypeImage, manifest), annotations))
	}
	s.addFile("index.json", `{"manifests":[`+strings.Join(entries, ",")+"]}")
}

func (s imageStore) saveFolder(t *testing.T) string {
	folder := t.TempDir()
	if err := os.CopyFS(folder, fstest.MapFS(s)); err != nil {
		t.Fatal(err)
	}
	return folder
}

func (s imageStore) encodeTar(t *testing.T) string {
	var out strings.Builder
	w := tar.NewWriter(&out)
	if err := w.AddFS(fstest.MapFS(s)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestImportFindsUnlistedSignatures(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	store := imageStore{}
	image := store.addManifest("", "image")
	signature := store.addManifest(`,"subject":`+describeContent(oci.TypeImage, image), "vendor")
	store.setIndex("", map[string]string{"dev.cosignproject.cosign/image": image})
	n.stdin = store.encodeTar(t)
	for repo, source := range map[string]string{"folder": store.saveFolder(t), "file": n.saveFile(n.stdin), "pipe": "-"} {
		n.run("bundle import --unsigned --tag 1 --repo " + repo + " " + source)
		referrers := n.client().request("GET", repo+"/referrers/"+digest.FromString(image).String(), "", "", 200)
		requireTexts(t, referrers, digest.FromString(signature).String())
	}
}

func TestImportDropsNoSignatureSilently(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	n.run("user add ann --admin --password-stdin")
	n.run("user add ci --password-stdin")
	n.run("apply -f " + n.saveFile(`{rules: [{who: [ci], repositories: ["**"], allow: [push]}], anonymous: {pull: [operator, account]}}`))
	store := imageStore{}
	image := store.addManifest("", "image")
	tag := oci.ReferrersTag(digest.FromString(image)) + ".sig"
	vendor := store.addManifest("", "vendor")
	both := store.addManifest("", "vendor", "ours")
	renewed := store.addManifest("", "vendor", "second vendor")
	importSignature := func(repo, signature, login string) outcome {
		store.setIndex(repo+":1", map[string]string{"dev.hauler/image": image, "dev.hauler/sigs": signature})
		line := "bundle import --unsigned " + store.saveFolder(t) + " " + login
		return runArguments(t, strings.NewReader(n.stdin), strings.Fields(line))
	}
	asOperator := "--server " + n.cfg.Listen + " --secret-file " + n.cfg.SecretFile
	asAccount := "--server http://" + url.UserPassword("ci", n.stdin).String() + "@" + n.cfg.Listen
	for repo, login := range map[string]string{"operator": asOperator, "account": asAccount} {
		for i, step := range []struct{ imported, want, warning string }{
			{vendor, vendor, ""},
			{vendor, vendor, ""},
			{both, both, "was moved from " + digest.FromString(vendor).String()},
			{vendor, both, "stays at " + digest.FromString(both).String()},
			{renewed, renewed, "was moved from " + digest.FromString(both).String()},
		} {
			got := importSignature(repo, step.imported, login)
			if got.code != 0 || !strings.Contains(got.stderr, step.warning) || strings.Contains(got.stderr, tag) != (step.warning != "") {
				t.Errorf("%s, step %d: want the warning %q, got %+v", repo, i, step.warning, got)
			}
			n.client().wantImage(repo, tag, step.want, "{}")
		}
	}
	if got := importSignature("unreadable", vendor, asAccount); got.code != 0 || !strings.Contains(got.stderr, "could not be read") {
		t.Errorf("without the right to pull: %+v", got)
	}
}

func TestImportIgnoresOutdatedListOfHauler(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	store := imageStore{}
	image := store.addManifest("", "image")
	store.setIndex("app:stable", map[string]string{"dev.hauler/image": image})
	replaced := store.addBlob(`{"rootfs":{"type":"layers","diff_ids":[]}}`)
	removed := "blobs/sha256/" + digest.FromString("removed").Encoded()
	for _, config := range []string{replaced, removed} {
		store.addFile("manifest.json", fmt.Sprintf(`[{"Config":%q,"RepoTags":["app:stable"],"Layers":[]}]`, config))
		n.run("bundle import --unsigned " + store.saveFolder(t))
		n.client().wantImage("app", "stable", image, "{}")
	}
}
