package main

import (
	"debug/buildinfo"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

// source is a commit, and what packages hold of it beside the binary.
type source struct {
	root    string // of the repository
	work    string
	version string // as flotilla says it, without the v
	commit  string
	date    time.Time // of the commit: the time of every file
	shared  []file    // licences, for every platform
	manual  []file    // what users read, by its place in the repository
	man     []file
	shells  map[string]file // completions by shell
	units   []file          // of systemd
	configs []file          // examples for /etc/flotilla
}

// file is a file of a package.
type file struct {
	name string
	data []byte
	mode int64
}

// newSource reads the repository, and asks a flotilla for this machine for its
// man pages and completions.
func newSource(root, work string) (*source, error) {
	s := &source{root: root, work: work, shells: map[string]file{}}
	bin, err := s.build(runtime.GOOS + "/" + runtime.GOARCH)
	if err != nil {
		return nil, err
	}
	if err := s.identify(bin); err != nil {
		return nil, err
	}
	if err := s.documents(); err != nil {
		return nil, err
	}
	return s, s.generate(bin)
}

// build compiles flotilla for a platform, and returns the file.
func (s *source) build(platform string) (string, error) {
	goos, arch, ok := strings.Cut(platform, "/")
	if !ok {
		return "", fmt.Errorf("platform %q: want OS/ARCHITECTURE", platform)
	}
	out := filepath.Join(s.work, goos+"-"+arch, "flotilla")
	if goos == "windows" {
		out += ".exe"
	}
	if _, err := os.Stat(out); err == nil {
		return out, nil
	}
	_, err := s.command(platform, "go", "build", "-trimpath", "-buildvcs=true", "-ldflags=-s -w", "-o", out, "./cmd/flotilla")
	return out, err
}

// command runs a program in the repository. Settings of the person who builds,
// which would show in the binary, do not reach it.
func (s *source) command(platform string, name string, args ...string) ([]byte, error) {
	goos, arch, _ := strings.Cut(platform, "/")
	cmd := exec.Command(name, args...)
	cmd.Dir = s.root
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=", "GOWORK=off", "GOEXPERIMENT=", "GOFIPS140=off",
		"GOOS="+goos, "GOARCH="+arch, "GOAMD64=v1", "GOARM64=v8.0", "GOARM=6") // Raspberry Pi OS is armhf on ARMv6 too
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", name, strings.Join(args, " "), err)
	}
	return out, nil
}

// identify asks a binary for its version, and reads the commit that the go command wrote into it.
func (s *source) identify(bin string) error {
	info, err := buildinfo.ReadFile(bin)
	if err != nil {
		return err
	}
	out, err := s.command(runtime.GOOS+"/"+runtime.GOARCH, bin, "version", "--json")
	if err != nil {
		return err
	}
	var answer struct{ Version string }
	if err := json.Unmarshal(out, &answer); err != nil {
		return fmt.Errorf("flotilla version: %w", err)
	}
	s.version = strings.TrimPrefix(answer.Version, "v")
	for _, setting := range info.Settings {
		switch setting.Key {
		case "vcs.revision":
			s.commit = setting.Value
		case "vcs.time":
			if s.date, err = time.Parse(time.RFC3339, setting.Value); err != nil {
				return err
			}
		}
	}
	if s.commit == "" || s.version == "" || strings.Contains(s.version, "+dirty") {
		return errors.New("this is no clean clone of a commit: run \"make packages\"")
	}
	return nil
}

// documents reads what lies in the repository.
func (s *source) documents() error {
	notices, err := s.notices(strings.Fields(everywhere))
	if err != nil {
		return err
	}
	terms, err := os.ReadFile(filepath.Join(s.root, "LICENSE"))
	if err != nil {
		return err
	}
	s.shared = []file{{"LICENSE", terms, 0o644}, {"THIRD-PARTY", notices, 0o644}}
	if s.manual, err = manual(s.root); err != nil {
		return err
	}
	return s.readServiceFiles(filepath.Join(s.root, "deploy"))
}

// readServiceFiles reads the units and their settings. Those of the scanner and the saver are private, because they may have keys.
func (s *source) readServiceFiles(dir string) (err error) {
	s.units = []file{
		{"flotilla.service", nil, 0o644},
		{"flotilla-bucket-save.service", nil, 0o644},
		{"flotilla-scan.service", nil, 0o644}, {"flotilla-scan.timer", nil, 0o644}, {"flotilla-scan-watch.service", nil, 0o644},
	}
	s.configs = []file{{"flotilla.env", nil, 0o644}, {"scan.env", nil, 0o600}, {"bucket-save.env", nil, 0o600}}
	for _, group := range [][]file{s.units, s.configs} {
		for i, f := range group {
			group[i].data, err = os.ReadFile(filepath.Join(dir, f.name))
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// manual reads the pages for users, and the files to copy that these link to.
func manual(root string) (all []file, err error) {
	for _, pattern := range []string{"README.md", "SECURITY.md", "docs/*", "docs/*/*", "docs/*/*/*", "deploy/*", "deploy/helm/*", "deploy/helm/monitoring/*", "deploy/helm/templates/*"} {
		found, err := filepath.Glob(filepath.Join(root, filepath.FromSlash(pattern)))
		if err != nil {
			return nil, err
		}
		for _, path := range found { // in order
			if info, err := os.Stat(path); err != nil || info.IsDir() {
				continue
			}
			name, err := filepath.Rel(root, path)
			if err != nil {
				return nil, err
			}
			b, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			all = append(all, file{filepath.ToSlash(name), b, 0o644})
		}
	}
	return all, nil
}

// generate has flotilla write what is made of its commands.
func (s *source) generate(bin string) error {
	host := runtime.GOOS + "/" + runtime.GOARCH
	bin, err := filepath.Abs(bin)
	if err != nil {
		return err
	}
	pages := filepath.Join(s.work, "man")
	if _, err := s.command(host, bin, "manual", pages); err != nil {
		return err
	}
	entries, err := os.ReadDir(pages)
	if err != nil {
		return err
	}
	for _, e := range entries {
		b, err := os.ReadFile(filepath.Join(pages, e.Name()))
		if err != nil {
			return err
		}
		s.man = append(s.man, file{e.Name(), b, 0o644})
	}
	for shell, name := range map[string]string{"bash": "flotilla", "zsh": "_flotilla", "fish": "flotilla.fish", "powershell": "flotilla.ps1"} {
		b, err := s.command(host, bin, "completion", shell)
		if err != nil {
			return err
		}
		s.shells[shell] = file{name, b, 0o644}
	}
	return nil
}
