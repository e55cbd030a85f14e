package servecmd

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/systemd"
	"github.com/flotilla-registry/flotilla/node"
)

func TestVariablesOfTheShellThatCountForTheService(t *testing.T) {
	unit := systemd.Unit{"PassEnvironment": {"PASSED"}, "Environment": {"PLAIN=value", "CREDENTIAL=%d/key"}}
	for name, want := range map[string]bool{
		"FLOTILLA_ZONE": true, "AWS_REGION": true, "PATH": true, "HOME": true, "PASSED": true, "CREDENTIAL": true,
		"PLAIN": false, "CRED": false, "FLOTILLAS": false, "CI_SECRET": false,
	} {
		if got := isKeptFromShell(name, unit); got != want {
			t.Errorf("the variable %s of the shell counts: %t, want %t", name, got, want)
		}
	}
}

// newManagingUnit returns a unit whose managed directory is dir, which systemd would have below /run.
func newManagingUnit(dir string) systemd.Unit {
	return systemd.Unit{"RuntimeDirectory": {".." + dir}, "WorkingDirectory": {dir}}
}

// findFolderOfOtherUser returns a directory that the user of this process does not own.
func findFolderOfOtherUser(t *testing.T) string {
	if os.Geteuid() != 0 {
		return "/"
	}
	dir := t.TempDir()
	if err := os.Chown(dir, 1, 1); err != nil {
		t.Skipf("this root cannot give a folder away: %v", err)
	}
	return dir
}

func TestErrorsThatSystemdMendsAtStart(t *testing.T) {
	own := t.TempDir()
	absent := filepath.Join(own, "absent")
	belowFile := filepath.Join(own, "file", "dir")
	foreign := findFolderOfOtherUser(t)
	if err := os.WriteFile(filepath.Dir(belowFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(foreign); err != nil || !cli.IsOwnedByOther(info) {
		t.Skipf("%s does not belong to another user: %v", foreign, err)
	}

	denied := func(op, path string) error { return &fs.PathError{Op: op, Path: path, Err: fs.ErrPermission} }
	for name, row := range map[string]struct {
		dir           string
		err           error
		isServiceUser bool
		want          bool
	}{
		"a write to an absent directory":       {absent, denied("write", absent+"/a"), false, true},
		"a write to a relative path there":     {absent, denied("write", "a"), false, true},
		"a read from an absent directory":      {absent, denied("open", absent+"/a"), true, false},
		"a write beside an absent directory":   {absent, denied("write", own+"/a"), true, false},
		"a directory that cannot be made":      {belowFile, denied("write", belowFile+"/a"), true, false},
		"an error about no file":               {absent, errors.New("invalid"), true, false},
		"a directory of another user":          {foreign, denied("open", foreign+"/a"), true, true},
		"that directory, checked as the shell": {foreign, denied("open", foreign+"/a"), false, false},
		"a missing file in that directory":     {foreign, &fs.PathError{Op: "open", Path: foreign + "/a", Err: fs.ErrNotExist}, true, false},
		"the service's own directory":          {own, denied("open", own+"/a"), true, false},
	} {
		if got := isMendedAtStart(row.err, newManagingUnit(row.dir), row.isServiceUser); got != row.want {
			t.Errorf("%s is mended at the start: %t, want %t", name, got, row.want)
		}
	}
}

func TestPathsInTheSandbox(t *testing.T) {
	unit := systemd.Unit{"ProtectSystem": {"strict"}, "ProtectHome": {"yes"}, "ReadWritePaths": {"/srv/data"}, "WorkingDirectory": {"/srv"}}
	for name, row := range map[string]struct {
		cfg        node.Config
		isAccepted bool
	}{
		"writable data":                 {node.Config{Data: "/srv/data"}, true},
		"data in the working directory": {node.Config{Data: "data"}, true},
		"read-only data":                {node.Config{Data: "/srv/other"}, false},
		"a read-only key":               {node.Config{Data: "/srv/data", TLSKey: "/srv/key"}, true},
		"a hidden key":                  {node.Config{Data: "/srv/data", TLSKey: "/run/user/1/key"}, false},
	} {
		if err := checkSandbox(row.cfg, unit); (err == nil) != row.isAccepted {
			t.Errorf("%s: got %v, want it accepted: %t", name, err, row.isAccepted)
		}
	}
}
