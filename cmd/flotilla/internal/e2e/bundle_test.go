package e2e

import (
	"archive/tar"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestBundleCommands(t *testing.T) {
	t.Parallel()
	centre, site := asOperator(t), asOperator(t)
	folder, archive, inventory := filepath.Join(centre.dir, "b1"), filepath.Join(centre.dir, "b2.tar"), filepath.Join(centre.dir, "inventory.json")
	first := centre.pushImage("pos/till", "stable", "first config", "")
	key := strings.TrimSpace(centre.says([]string{"ed25519:"}, "", "bundle", "key"))
	centre.fails("no tag matches", "", "bundle", "export", folder, "--repo", "web/**")
	centre.no("bundle export b1 --repo pos/** --repo web/**", "nothing was written")
	centre.no("bundle export b1 --repo pos/** --repo web/** --dry-run", "web/** selects no tag")
	centre.ok("bundle export b1 --repo pos/** --repo web/** --strict=false --dry-run --json", "warning: ", `"omissions":[`)
	centre.ok("bundle export b1 --repo pos/** --dry-run --strict")
	centre.says([]string{"would contain 1 tag", "pos/till:stable"}, "", "bundle", "export", folder, "--repo", "pos/**", "--dry-run")
	centre.says([]string{"contains 1 tag and 1 blob"}, "", "bundle", "export", folder, "--repo", "pos/**")
	centre.fails("already exists", "", "bundle", "export", folder, "--repo", "pos/**")
	site.says([]string{"intact", "matches --key"}, "", "bundle", "inspect", folder, "--key", key)

	site.fails("does not trust", "", "bundle", "import", folder)
	site.says([]string{key, "pos/**"}, "", "bundle", "trust", key, "--allow", "pos/**")
	site.says([]string{"would be set: pos/till:stable"}, "", "bundle", "import", folder, "--dry-run")
	site.says([]string{"imported 1 blob", "1 tag set"}, "", "bundle", "import", folder)
	site.wantImage("pos/till", "stable", first, "first config")

	asPowerShellSaves := []byte("\xff\xfe")
	for _, b := range []byte(site.says([]string{`"blobs"`}, "", "bundle", "inventory")) {
		asPowerShellSaves = append(asPowerShellSaves, b, 0)
	}
	if err := os.WriteFile(inventory, asPowerShellSaves, 0o600); err != nil {
		t.Fatal(err)
	}
	second := centre.pushImage("pos/till", "stable", "second config", "")
	centre.pushImage("pos/scanner", "stable", "first config", "")
	centre.says([]string{"2 tags and 1 blob", "must have 1 other blob"}, "", "bundle", "export", archive, "--repo", "pos/**", "--have", inventory)
	centre.says([]string{"2 tags and 1 blob"}, "", "bundle", "export", archive+".gz", "--repo", "pos/**", "--have", folder)
	site.says([]string{"intact"}, "", "bundle", "inspect", archive+".gz")
	body, err := os.ReadFile(archive)
	if err != nil {
		t.Fatal(err)
	}
	site.fails("truncated", string(body[:len(body)-512]), "bundle", "import", "-")
	site.wantImage("pos/till", "stable", first, "first config")
	site.says([]string{`"switched":["pos/scanner:stable","pos/till:stable"]`}, string(body), "bundle", "import", "-", "--json")
	site.fails("outdated", "", "bundle", "import", folder)
	site.wantImage("pos/till", "stable", second, "second config")

	site.says([]string{"pushed: copy:v1"}, "", "bundle", "import", "--unsigned", folder, "--repo", "copy", "--tag", "v1")
	site.wantImage("copy", "v1", first, "first config")
	site.says([]string{"pushed: open:stable"}, "", "bundle", "import", "--unsigned", folder, "--repo", "open", "--secret-file", "")
	site.wantImage("open", "stable", first, "first config")
}

// TestBundleWithDeltas carries a delta that is split into parts, to a site that does not have its base at first.
func TestBundleWithDeltas(t *testing.T) {
	t.Parallel()
	centre, site := asOperator(t), asOperator(t)
	random := make([]byte, 2<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	oldLayer, newLayer := string(random[:900<<10]), string(random)
	push := func(layer string) string {
		for _, blob := range []string{"config", layer} {
			centre.request(http.MethodPost, "app/blobs/uploads/?digest="+digest.FromString(blob).String(), "", blob, http.StatusCreated)
		}
		manifest := fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[%s]}`, describeContent("application/vnd.example", "config"), describeContent("application/vnd.example", layer))
		centre.request(http.MethodPut, "app/manifests/stable", oci.TypeImage, manifest, http.StatusCreated)
		return manifest
	}
	full, deltas := filepath.Join(centre.dir, "b1"), filepath.Join(centre.dir, "b2")
	key := strings.TrimSpace(centre.says(nil, "", "bundle", "key"))
	site.says(nil, "", "bundle", "trust", key, "--allow", "app")
	first := push(oldLayer)
	centre.says(nil, "", "bundle", "export", full, "--repo", "app")
	second := push(newLayer)
	centre.says([]string{"including 1 delta"}, "", "bundle", "export", deltas, "--repo", "app", "--have", full, "--deltas", "--max-file", "1MiB")
	if parts, err := os.ReadDir(filepath.Join(deltas, "flotilla", "parts")); len(parts) != 2 {
		t.Errorf("%d parts, %v", len(parts), err)
	}
	centre.says([]string{"0 blobs"}, "", "bundle", "export", "b3", "--repo", "app", "--have", deltas, "--dry-run")
	site.says([]string{"intact", "including 1 delta", "matches --key"}, "", "bundle", "inspect", deltas, "--key", key)
	site.fails("does not have its base", "", "bundle", "import", deltas)
	site.says(nil, "", "bundle", "import", full)
	site.wantImage("app", "stable", first, oldLayer)
	site.says([]string{"1 tag set"}, "", "bundle", "import", deltas)
	site.wantImage("app", "stable", second, newLayer)
}

func TestAbsentForeignLayerIsNamed(t *testing.T) {
	t.Parallel()
	centre := asOperator(t)
	const config, base = `{"os":"windows","architecture":"amd64"}`, "the base layer"
	pushBlob := func(blob string) {
		centre.request(http.MethodPost, "win/blobs/uploads/?digest="+digest.FromString(blob).String(), "", blob, http.StatusCreated)
	}
	manifest := fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[%s]}`, describeContent("application/vnd.oci.image.config.v1+json", config),
		describeContent("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip", base))
	checkWarnings := func(isExpected bool) string {
		centre.request(http.MethodPut, "win/manifests/1", oci.TypeImage, manifest, http.StatusCreated)
		folder := filepath.Join(t.TempDir(), "bundle")
		for _, args := range [][]string{
			{"bundle", "export", folder, "--repo", "win", "--strict"},
			{"bundle", "import", "--unsigned", folder, "--dry-run"},
			{"where", "win:1"},
			{"doctor", centre.addr + "/win:1", "--platform", "windows/amd64", "--timeout", "1m"},
		} {
			out, err := centre.run("", args...)
			if err != nil || strings.Contains(out, "external URL") != isExpected {
				t.Errorf("%q: %v; a warning is expected: %t\n%s", args, err, isExpected, out)
			}
		}
		return folder
	}
	pushBlob(config)
	checkWarnings(true)
	pushBlob(base)
	whole := checkWarnings(false)
	out := centre.says([]string{"0 blobs"}, "", "bundle", "export", "next", "--repo", "win", "--have", whole, "--dry-run")
	if strings.Contains(out, "external URL") {
		t.Errorf("a warning of a layer that the site has: %s", out)
	}
}

func TestFolderOfSkopeoIsNamed(t *testing.T) {
	t.Parallel()
	site := asOperator(t)
	files := fstest.MapFS{
		"pos/till/version":       {Data: []byte("Directory Transport Version: 1.1\n")},
		"pos/till/manifest.json": {Data: []byte(`{"schemaVersion":2}`)},
	}
	usb := t.TempDir()
	var packed strings.Builder
	w := tar.NewWriter(&packed)
	if err := errors.Join(os.CopyFS(usb, files), w.AddFS(files), w.Close()); err != nil {
		t.Fatal(err)
	}
	for folder, advice := range map[string]string{filepath.Join(usb, "pos", "till"): "skopeo copy", usb: "skopeo sync"} {
		site.fails(advice, "", "bundle", "import", "--unsigned", folder, "--repo", "pos/till", "--tag", "v1")
		site.fails(advice, "", "bundle", "import", folder)
		site.fails(advice, "", "bundle", "inspect", folder)
	}
	site.fails("skopeo sync", packed.String(), "bundle", "import", "--unsigned", "-")
}
