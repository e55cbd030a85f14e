package main

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// sample is a source without a repository behind it.
func sample(t *testing.T) (*source, string) {
	t.Helper()
	s := &source{
		work: t.TempDir(), version: "1.2.3", commit: "0123456789ab", date: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC),
		shared: []file{{"LICENSE", []byte("terms"), 0o644}},
		manual: []file{{"README.md", []byte("read me"), 0o644}, {"docs/README.md", []byte("pages"), 0o644}},
		man:    []file{{"flotilla.1", []byte(".TH FLOTILLA 1\n"), 0o644}},
		shells: map[string]file{},
	}
	if err := s.readServiceFiles(".."); err != nil {
		t.Fatal(err)
	}
	for _, shell := range []string{"bash", "fish", "zsh", "powershell"} {
		s.shells[shell] = file{"flotilla." + shell, []byte(shell), 0o644}
	}
	bin := filepath.Join(t.TempDir(), "flotilla")
	if err := os.WriteFile(bin, []byte("program"), 0o755); err != nil {
		t.Fatal(err)
	}
	return s, bin
}

// pack makes everything of a sample, and returns the files by name.
func pack(t *testing.T) map[string][]byte {
	t.Helper()
	s, bin := sample(t)
	out := t.TempDir()
	img := image{folder: filepath.Join(out, "image"), source: s}
	for _, p := range []string{"linux/amd64", "linux/arm", "windows/amd64"} {
		if err := writeArchive(out, s, p, bin); err != nil {
			t.Fatal(err)
		}
		if p == "windows/amd64" {
			continue
		}
		if err := writePackages(out, s, p, bin); err != nil {
			t.Fatal(err)
		}
		if err := img.add(p, bin); err != nil {
			t.Fatal(err)
		}
	}
	if err := img.close(); err != nil {
		t.Fatal(err)
	}
	if err := writeSums(out); err != nil {
		t.Fatal(err)
	}
	all := map[string][]byte{}
	err := filepath.WalkDir(out, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		name, err := filepath.Rel(out, path)
		if err != nil {
			return err
		}
		all[filepath.ToSlash(name)], err = os.ReadFile(path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// TestSameBytes: neither the time nor the folders of a build show in what it makes.
func TestSameBytes(t *testing.T) {
	first := pack(t)
	for made := time.Now().Unix(); time.Now().Unix() == made; { // the formats keep whole seconds
		time.Sleep(time.Millisecond)
	}
	second := pack(t)
	if len(first) != len(second) || len(first) < 10 {
		t.Errorf("%d files, then %d", len(first), len(second))
	}
	for name, b := range first {
		if !bytes.Equal(b, second[name]) {
			t.Errorf("%s differs", name)
		}
	}
	for _, name := range []string{"flotilla_1.2.3-1_amd64.deb", "flotilla_1.2.3-1_armhf.deb", "flotilla-1.2.3-1.x86_64.rpm",
		"flotilla-1.2.3-1.armv7hl.rpm", "flotilla_1.2.3_linux_arm.tar.gz", "flotilla_1.2.3_windows_amd64.zip"} {
		if first[name] == nil || !strings.Contains(string(first["SHA256SUMS"]), "  "+name+"\n") {
			t.Errorf("%s is not there, or not in SHA256SUMS", name)
		}
	}
}

// TestImage follows the layout from its index to the layers.
func TestImage(t *testing.T) {
	files := pack(t)
	read := func(d descriptor, v any) {
		b := files["image/blobs/"+strings.Replace(d.Digest, ":", "/", 1)]
		if digest(b) != d.Digest || len(b) != d.Size {
			t.Fatalf("%s: %d bytes of %s, want %d", d.Digest, len(b), digest(b), d.Size)
		}
		if v == nil {
			return
		}
		if err := json.Unmarshal(b, v); err != nil {
			t.Fatal(err)
		}
	}
	var top, index manifest
	if err := json.Unmarshal(files["image/index.json"], &top); err != nil {
		t.Fatal(err)
	}
	read(top.Manifests[0], &index)
	var found []string
	for _, d := range index.Manifests {
		var m manifest
		var c config
		read(d, &m)
		read(*m.Config, &c)
		read(m.Layers[0], nil)
		found = append(found, c.OS+"/"+c.Architecture+"/"+c.Variant)
	}
	if got := strings.Join(found, " "); got != "linux/amd64/ linux/arm/v6" {
		t.Errorf("platforms %s", got)
	}
}

// TestManualLinks: what a package installs can be read there. Each link leads to another
// of its files, and to a heading that is there.
func TestManualLinks(t *testing.T) {
	all, err := manual(filepath.Join("..", ".."))
	if err != nil || len(all) < 20 {
		t.Fatal(len(all), err)
	}
	pages := map[string]string{"LICENSE": "", "CONTRIBUTING.md": ""} // the one has its place, the other is for the repository
	for _, f := range all {
		pages[f.name] = string(f.data)
		pages[path.Dir(f.name)] = ""
	}
	link := regexp.MustCompile(`\]\(([^)#: ]*)(#[^)]+)?\)`)
	for name, text := range pages {
		if !strings.HasSuffix(name, ".md") {
			continue
		}
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			to := name
			if m[1] != "" {
				to = path.Join(path.Dir(name), m[1])
			}
			if there, ok := pages[to]; !ok || (m[2] != "" && !slices.Contains(headings(there), m[2])) {
				t.Errorf("%s links to %s%s, which is not there", name, m[1], m[2])
			}
		}
	}
}

// headings are the links that a page's headings can be reached by.
func headings(page string) (links []string) {
	for _, m := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(page, -1) {
		text := regexp.MustCompile(`[^\p{L}\p{N} _-]`).ReplaceAllString(strings.ToLower(m[1]), "")
		links = append(links, "#"+strings.ReplaceAll(text, " ", "-"))
	}
	return links
}

func TestPackageVersion(t *testing.T) {
	for version, want := range map[string]string{
		"1.2.3":                               "1.2.3",
		"1.3.0-rc.1":                          "1.3.0~rc.1",
		"0.0.0-20260102030405-0123456789ab":   "0.0.0~20260102030405.0123456789ab",
		"1.2.4-0.20260102030405-0123456789ab": "1.2.4~0.20260102030405.0123456789ab",
	} {
		if got := packageVersion(version); got != want {
			t.Errorf("%s: %s, want %s", version, got, want)
		}
	}
}

// Each package must upgrade those before it. The first two are the versions that 0.2.0 and 0.3.0 reported.
func TestPackageManagersOrderVersions(t *testing.T) {
	versions := []string{
		"0.0.0-20261225113430-7bb974572ef7", "0.0.0-20261228114602-878880970829",
		"0.4.0-dev.20270101000000-ffffffffffff", "0.4.0-dev.20270102000000-000000000000", "0.4.0-rc.1", "0.4.0", "0.5.0-dev.20270103000000-0123456789ab",
	}
	for program, isBefore := range map[string]func(a, b string) bool{
		"dpkg": func(a, b string) bool { return exec.Command("dpkg", "--compare-versions", a, "lt", b).Run() == nil },
		"rpm": func(a, b string) bool {
			out, _ := exec.Command("rpm", "--eval", "%{lua:print(rpm.vercmp('"+a+"', '"+b+"'))}").Output()
			return strings.TrimSpace(string(out)) == "-1"
		},
	} {
		t.Run(program, func(t *testing.T) {
			if _, err := exec.LookPath(program); err != nil {
				t.Skip(err)
			}
			for i, later := range versions[1:] {
				if a, b := packageVersion(versions[i])+"-1", packageVersion(later)+"-1"; !isBefore(a, b) {
					t.Errorf("%s does not upgrade %s", b, a)
				}
			}
		})
	}
}

// The system of a Raspberry Pi Zero is called armhf too, and its CPU is an ARMv6.
func TestARMBuildRunsOnARMv6(t *testing.T) {
	out, err := (&source{root: "."}).command("linux/arm", "go", "env", "GOARM")
	if got := strings.TrimSpace(string(out)); err != nil || got != "6" {
		t.Errorf("GOARM is %q: %v", got, err)
	}
}
