package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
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
