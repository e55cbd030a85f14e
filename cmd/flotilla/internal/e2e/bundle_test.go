package e2e

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
)

func TestBundleCommands(t *testing.T) {
	t.Parallel()
	centre, site := asOperator(t), asOperator(t)
	folder, archive, inventory := filepath.Join(centre.dir, "b1"), filepath.Join(centre.dir, "b2.tar"), filepath.Join(centre.dir, "inventory.json")
	first := centre.pushImage("pos/till", "stable", "first config", "")
	key := strings.TrimSpace(centre.says([]string{"ed25519:"}, "", "bundle", "key"))
	centre.fails("no tag matches", "", "bundle", "export", folder, "--repo", "web/**")
	centre.no("bundle export b1 --repo pos/** --repo web/** --strict", "nothing was written")
	centre.ok("bundle export b1 --repo pos/** --repo web/** --dry-run --json", "warning: ", `"omissions":[`)
	centre.ok("bundle export b1 --repo pos/** --dry-run --strict")
	centre.says([]string{"would hold 1 tag", "pos/till:stable"}, "", "bundle", "export", folder, "--repo", "pos/**", "--dry-run")
	centre.says([]string{"holds 1 tag and 1 blob"}, "", "bundle", "export", folder, "--repo", "pos/**")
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

// TestBundleWithDeltas carries a delta that is split into parts, to a site that lacks its base at first.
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
	site.fails("lacks its base", "", "bundle", "import", deltas)
	site.says(nil, "", "bundle", "import", full)
	site.wantImage("app", "stable", first, oldLayer)
	site.says([]string{"1 tag set"}, "", "bundle", "import", deltas)
	site.wantImage("app", "stable", second, newLayer)
}
