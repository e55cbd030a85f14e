package runtimeconfig

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// allFiles is a runtime that owns a part of every file two folders deep.
var allFiles = Runtime{files: []string{"*/*/*"}}

func TestInstallKeepsTheModeOfAFileUnlessItGetsAPassword(t *testing.T) {
	for name, row := range map[string]struct {
		old, want fs.FileMode // old is 0 for a new file
		isSecret  bool
	}{
		"a new file":             {want: 0o644},
		"a file of the user":     {old: 0o640, want: 0o640},
		"a password":             {isSecret: true, want: 0o600},
		"readable for the group": {old: 0o640, isSecret: true, want: 0o600},
		"open to others":         {old: 0o701, isSecret: true, want: 0o600},
		"closed to others":       {old: 0o700, isSecret: true, want: 0o700},
	} {
		root := t.TempDir()
		file := filepath.Join(root, "a.toml")
		fragments := []Fragment{{file: "a.toml", text: "a = 1\n", isSecret: row.isSecret}, {file: "a.toml", text: "b = 1\n"}}
		if row.old != 0 {
			_, err := Runtime{}.Install(root, fragments)
			must(t, errors.Join(err, os.Chmod(file, row.old)))
		}
		if !row.isSecret {
			fragments = fragments[1:]
		}

		_, err := Runtime{}.Install(root, fragments)
		info, statErr := os.Stat(file)
		must(t, errors.Join(err, statErr))
		if info.Mode() != row.want {
			t.Errorf("%s: the mode is %v; want %v", name, info.Mode(), row.want)
		}
	}
}

func TestOnlyTheFoldersOfALoginArePrivate(t *testing.T) {
	root := t.TempDir()
	must(t, os.Mkdir(filepath.Join(root, "usual"), 0o755)) // shows the effect of the umask

	_, err := Runtime{}.Install(root, []Fragment{{file: "etc/a.toml"}, {file: "home/auth.json", text: `{"auths":{"a":{}}}`}})

	if all := snapshot(t, root); err != nil || all["etc"] != all["usual"] || all["home"] != "drwx------ " {
		t.Errorf("the installation gives %q, %v; want etc like usual, and home private", all, err)
	}
}

func TestInstallWritesThroughASymbolicLink(t *testing.T) {
	root := machine(t, "real.toml", "mine = 1\n")
	link := filepath.Join(root, "link.toml")
	must(t, os.Symlink("real.toml", link))
	t.Setenv("TMPDIR", filepath.Join(root, "absent")) // only a file beside the target can replace it atomically

	_, err := Runtime{}.Install(root, []Fragment{{file: "link.toml", text: "a = 1\n"}})

	if target, _ := os.Readlink(link); err != nil || target != "real.toml" || !strings.Contains(tree(t, root)["/real.toml"], "a = 1") {
		t.Errorf("the installation gives %q, %v; want the link kept, and its target changed", snapshot(t, root), err)
	}
}

func TestInstallChangesNothingIfOneFileIsDoubtful(t *testing.T) {
	const hosts = "z/host/hosts.toml"
	begin := beginLine + "\n"
	end := endMarker + "\n"
	for name, row := range map[string]struct {
		files   []string
		refusal string
	}{
		"the largest file":           {files: []string{hosts, strings.Repeat("#", maxFileSize)}},
		"a larger file":              {files: []string{hosts, strings.Repeat("#", maxFileSize+1)}, refusal: "has more than"},
		"a folder in its place":      {files: []string{hosts + "/file", ""}, refusal: hosts},
		"a file above it":            {files: []string{"z/host", ""}, refusal: "z/host"},
		"no end marker":              {files: []string{hosts, begin + "mine = 1\n"}, refusal: "marker"},
		"no begin marker":            {files: []string{hosts, "mine = 1\n" + end}, refusal: "marker"},
		"two begin markers":          {files: []string{hosts, begin + "mine = 1\n" + begin + end}, refusal: "marker"},
		"the same setting":           {files: []string{hosts, "a = 2\n"}, refusal: "conflicting setting"},
		"a certificate in use":       {files: []string{"z/host/me.cert", "x"}, refusal: "would disable"},
		"a certificate not in use":   {files: []string{"z/host/me.cert", "x", hosts, "#"}},
		"a certificate elsewhere":    {files: []string{"a/b/ca.crt", "x"}},
		"a certificate not in UTF-8": {files: []string{"z/host/key.pem", "\xff"}, refusal: "not in UTF-8"},
		"a certificate in UTF-16":    {files: []string{"z/host/key.pem", "x\x00"}, refusal: "not in UTF-8"},
		"a byte-order mark":          {files: []string{"z/host/key.pem", "\uFEFFx"}, refusal: "byte-order mark"},
		"damaged logins":             {files: []string{"z/host/auth.json", `{"auths":{"a":{"flotilla":true}}`}, refusal: "not a JSON file"},
		"logins of another form":     {files: []string{"z/host/auth.json", `{"auths":[]}`}, refusal: "not a JSON file"},
	} {
		root := machine(t, row.files...)
		before := snapshot(t, root)

		_, err := allFiles.Install(root, []Fragment{
			{file: "a/b/first.toml", text: "a = 1\n"},
			{file: hosts, text: "a = 1\n"},
			{file: "z/host/key.pem", text: "key\n"},
			{file: "z/host/auth.json", text: `{"auths":{"a":{}}}`},
		})

		isRefused := row.refusal != ""
		if (err != nil) != isRefused || !strings.Contains(fmt.Sprint(err), row.refusal) || maps.Equal(before, snapshot(t, root)) != isRefused {
			t.Errorf("%s: the installation returns %v; want the refusal %q, and changes only without one", name, err, row.refusal)
		}
	}
}

func TestAFailedWriteReportsTheEarlierChanges(t *testing.T) {
	root := t.TempDir()
	must(t, os.Symlink("absent", filepath.Join(root, "b")))

	done, err := Runtime{}.Install(root, []Fragment{{file: "c.toml"}, {file: "b/b.toml"}, {file: "a.toml"}})

	if err == nil || len(done) != 1 || done[0].Path != filepath.Join(root, "a.toml") || len(snapshot(t, root)) != 3 {
		t.Errorf("the installation makes the changes %v, %v; want only that of a.toml, and an error", done, err)
	}
}

func TestAFailedReplacementLeavesNoTemporaryFile(t *testing.T) {
	root := machine(t, "folder/file", "")
	before := snapshot(t, root)
	for _, isRemoved := range []bool{false, true} {
		err := Change{Path: filepath.Join(root, "folder"), Removed: isRemoved}.apply()
		if after := snapshot(t, root); err == nil || !maps.Equal(before, after) {
			t.Errorf("a change of a folder (removal: %t) leaves %q, %v; want an error, and %q", isRemoved, after, err, before)
		}
	}
}

func TestRemovalTakesOnlyItsOwnFilesAndTheFoldersOfRegistries(t *testing.T) {
	fragment := string(insertMarkedBlock(nil, 0, "a = 1\n"))
	const login = `"a":{"auth":"x","flotilla":true}`
	root := machine(t,
		"etc/alone/hosts.toml", fragment,
		"etc/shared/hosts.toml", fragment,
		"etc/shared/ca.crt", "mine",
		"certs.d/host/ca.crt", fragment,
		"etc/conf.d/a.conf", fragment,
		"etc/empty/hosts.toml", "",
		"etc/empty/ca.crt", "mine",
		"etc/mixed/a.toml", fragment+"mine = 1\n",
		"home/alone/auth.json", `{"auths":{`+login+`}}`,
		"home/helpers/auth.json", `{"auths":{`+login+`},"credHelpers":{}}`,
		"home/shared/auth.json", `{"auths":{`+login+`,"b":{},"c":{"auth":1,"flotilla":true}}}`,
		"home/foreign/auth.json", `{"auths":{"b":{}}}`,
	)

	done, err := allFiles.Install(root, nil)
	must(t, err)

	want := map[string]string{
		"/etc/shared/ca.crt":      "mine",
		"/etc/empty/hosts.toml":   "",
		"/etc/empty/ca.crt":       "mine",
		"/etc/mixed/a.toml":       "mine=1",
		"/home/helpers/auth.json": `{"auths":{},"credHelpers":{}}`,
		"/home/shared/auth.json":  `{"auths":{"b":{},"c":{"auth":1,"flotilla":true}}}`,
		"/home/foreign/auth.json": `{"auths":{"b":{}}}`,
	}
	equalButForSpaces := func(got, want string) bool { return strings.Join(strings.Fields(got), "") == want }
	if got := tree(t, root); !maps.EqualFunc(got, want, equalButForSpaces) || len(done) != 8 {
		t.Errorf("%d changes leave %q; want 8 and %q", len(done), got, want)
	}
	all := snapshot(t, root)
	for folder, stays := range map[string]bool{"etc/alone": false, "certs.d/host": false, "etc/conf.d": true} {
		if _, exists := all[folder]; exists != stays {
			t.Errorf("the folder %s exists: %t; want %t", folder, exists, stays)
		}
	}
}

func TestOnlyAFolderWithAPortHasASecondName(t *testing.T) {
	root := machine(t, "a_5000_/file", "", "a_/file", "")
	for folder, want := range map[string]string{"a:5000": "a_5000_", "a:5001": "a:5001", "a": "a"} {
		if got := resolveHostFile(filepath.Join(root, folder, "hosts.toml")); got != filepath.Join(root, want, "hosts.toml") {
			t.Errorf("the file of %s is %s; want it in %s", folder, got, want)
		}
	}
}

func TestCertificatesAreAddedAfterThoseOfAFile(t *testing.T) {
	got, err := addFragment([]byte("mine\n"), Fragment{file: "ca.crt", text: "new\n"})

	if err != nil || !strings.HasPrefix(string(got), "mine\n") {
		t.Errorf("the file becomes %q, %v; want its own certificate first", got, err)
	}
}

func TestAMissingFileExposesNoPassword(t *testing.T) {
	if isReadableByOthers(filepath.Join(t.TempDir(), "missing")) {
		t.Error("a missing file counts as readable by others; want it not to")
	}
}
