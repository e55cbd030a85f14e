package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// readDirectives returns the values of each directive in a unit that the package installs.
func readDirectives(t *testing.T, g *stage, name string) map[string][]string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(g.folder, "usr/lib/systemd/system", name))
	if err != nil {
		t.Fatal(err)
	}
	directives := map[string][]string{}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(line, "=")
		directives[key] = append(directives[key], strings.Fields(value)...)
	}
	return directives
}

func TestScanServiceIsIsolatedAndOff(t *testing.T) {
	s, bin := sample(t)
	g, err := newStage(s, "deb", "amd64")
	if err != nil {
		t.Fatal(err)
	}
	if err := g.fill(bin, "/LICENSE"); err != nil {
		t.Fatal(err)
	}
	node := readDirectives(t, g, "flotilla.service")
	scan := readDirectives(t, g, "flotilla-scan.service")
	for key, want := range map[string]string{
		"ExecStart":         "/usr/bin/flotilla",
		"DynamicUser":       "yes",
		"InaccessiblePaths": "-/var/lib/" + node["StateDirectory"][0],
		"Environment":       "XDG_CACHE_HOME=/var/cache/" + scan["CacheDirectory"][0],
	} {
		if !slices.Contains(scan[key], want) {
			t.Errorf("%s is %q, without %s", key, scan[key], want)
		}
	}
	for _, key := range []string{"User", "Group", "SupplementaryGroups", "StateDirectory", "EnvironmentFile"} {
		if slices.Contains(scan[key], node["User"][0]) || slices.Contains(scan[key], node["EnvironmentFile"][0]) {
			t.Errorf("%s is the node's: %q", key, scan[key])
		}
	}
	if !slices.Equal(scan["LoadCredential"], []string{"secret:/etc/flotilla/scan.secret"}) {
		t.Errorf("the scanner gets %q", scan["LoadCredential"])
	}
	if scan["WantedBy"] != nil || readDirectives(t, g, "flotilla-scan.timer")["WantedBy"] == nil {
		t.Error("only the timer must be a unit that can be enabled")
	}
	watch := readDirectives(t, g, "flotilla-scan-watch.service")
	for key, want := range scan {
		mayDiffer := slices.Contains([]string{"Description", "Type", "ExecStart", "TimeoutStartSec"}, key)
		if got, isSet := watch[key]; !mayDiffer && !strings.HasPrefix(key, "#") && (!isSet || !slices.Equal(got, want)) {
			t.Errorf("the watcher's %s is %q, want %q", key, got, want)
		}
	}
	if !slices.Equal(watch["ExecStart"], slices.Insert(scan["ExecStart"], 2, "--watch")) {
		t.Errorf("the watcher runs %q", watch["ExecStart"])
	}
	checkPrivateExample(t, g, scan["EnvironmentFile"][0])
}
