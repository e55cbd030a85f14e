package main

import (
	"maps"
	"path"
	"strings"
	"testing"

	"github.com/goreleaser/nfpm/v2/files"
)

// checkPrivateExample checks that only root can read the example, whose mode the unit's settings file gets.
func checkPrivateExample(t *testing.T, g *stage, settingsFile string) {
	t.Helper()
	example := "/usr/share/flotilla/" + path.Base(settingsFile)
	for _, f := range g.files {
		if f.Destination == example && f.FileInfo.Mode == 0o600 {
			return
		}
	}
	t.Errorf("the unit reads %s, but the package has no %s with the mode 0600", settingsFile, example)
}

// A file that a package installs in /etc makes dpkg ask at an upgrade. "make systemd" runs the upgrades themselves.
func TestPackagesInstallNoSettings(t *testing.T) {
	wanted := map[string]map[string]string{
		"deb": {"/etc/flotilla": files.TypeDir},
		"rpm": {
			"/etc/flotilla/flotilla.env":    files.TypeRPMGhost,
			"/etc/flotilla/scan.env":        files.TypeRPMGhost,
			"/etc/flotilla/bucket-save.env": files.TypeRPMGhost,
		},
	}
	for format, want := range wanted {
		s, bin := sample(t)
		g, err := newStage(s, format, "amd64")
		if err != nil {
			t.Fatal(err)
		}
		if err := g.fill(bin, "/LICENSE"); err != nil {
			t.Fatal(err)
		}

		got := map[string]string{}
		for _, f := range g.files {
			if strings.HasPrefix(f.Destination, "/etc/") {
				got[f.Destination] = f.Type
			}
		}
		if !maps.Equal(got, want) {
			t.Errorf("in /etc, the %s package has %v, want %v", format, got, want)
		}
	}
}
