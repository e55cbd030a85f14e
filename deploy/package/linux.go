package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

const homepage = "https://github.com/flotilla-registry/flotilla"

const description = `Container registry without a centre
 Every machine runs one node, and all nodes are one registry: push an image
 through any of them, pull it through any other. Nodes share names and images
 with each other; neither a database nor an object store is needed.`

// writePackages writes the Debian and the RPM package for one platform.
func writePackages(out string, s *source, platform, bin string) error {
	arch := strings.TrimPrefix(platform, "linux/")
	if arch == "arm" {
		arch = "arm7" // selects the names armhf and armv7hl; the binary also runs on ARMv6
	}
	for format, legal := range map[string]string{"deb": "/usr/share/doc/flotilla/copyright", "rpm": "/usr/share/licenses/flotilla/LICENSE"} {
		stage, err := newStage(s, format, arch)
		if err != nil {
			return err
		}
		if err := stage.fill(bin, legal); err != nil {
			return err
		}
		if err := stage.write(out); err != nil {
			return err
		}
	}
	return nil
}

// stage collects the files of a package on disk, where the library reads them.
type stage struct {
	folder string
	format string
	arch   string
	source *source
	files  files.Contents
}

func newStage(s *source, format, arch string) (*stage, error) {
	folder := filepath.Join(s.work, format+"-"+arch)
	return &stage{folder: folder, format: format, arch: arch, source: s}, os.MkdirAll(folder, 0o755)
}

// fill adds everything that the package installs.
func (g *stage) fill(bin, legal string) error {
	data, err := os.ReadFile(bin)
	if err != nil {
		return err
	}
	all := []file{
		{"/usr/bin/flotilla", data, 0o755},
		{"/usr/share/bash-completion/completions/flotilla", g.source.shells["bash"].data, 0o644},
		{"/usr/share/fish/vendor_completions.d/flotilla.fish", g.source.shells["fish"].data, 0o644},
		{map[string]string{"deb": "/usr/share/zsh/vendor-completions/_flotilla", "rpm": "/usr/share/zsh/site-functions/_flotilla"}[g.format], g.source.shells["zsh"].data, 0o644},
	}
	for _, unit := range g.source.units {
		text, err := packagedUnit(unit)
		if err != nil {
			return err
		}
		all = append(all, file{"/usr/lib/systemd/system/" + unit.name, text, unit.mode})
	}
	for _, f := range slices.Concat(g.source.shared, g.source.manual) {
		name := "/usr/share/doc/flotilla/" + f.name
		if f.name == "LICENSE" {
			name = legal
		}
		all = append(all, file{name, f.data, f.mode})
	}
	for _, page := range g.source.man {
		packed, err := compress(page.data)
		if err != nil {
			return err
		}
		all = append(all, file{"/usr/share/man/man1/" + page.name + ".gz", packed, page.mode})
	}
	for _, f := range all {
		if err := g.add(f); err != nil {
			return err
		}
	}
	return g.addSettings()
}

// addSettings adds an example of each settings file, which postinstall.sh copies to /etc/flotilla if that file is absent.
// The package installs no file there: at an upgrade, dpkg would ask whether to replace an edited one, and rpm would
// reset the owner and mode of an unedited one.
func (g *stage) addSettings() error {
	for _, f := range g.source.configs {
		if err := g.add(file{"/usr/share/flotilla/" + f.name, f.data, f.mode}); err != nil {
			return err
		}
	}

	// The packages up to 0.9.0 own the settings files. dpkg leaves such files in place when they become obsolete,
	// but warns that it cannot delete their directory unless this package has it too.
	if g.format == "deb" {
		g.declare("/etc/flotilla", files.TypeDir, 0o755)
		return nil
	}

	// rpm would delete them, or rename them to .rpmsave. A ghost keeps a file in the package, and rpm never writes it.
	for _, f := range g.source.configs {
		g.declare("/etc/flotilla/"+f.name, files.TypeRPMGhost, f.mode)
	}
	return nil
}

func (g *stage) add(f file) error {
	path := filepath.Join(g.folder, filepath.FromSlash(f.name))
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(path, f.data, 0o644); err != nil {
		return err
	}
	g.declare(f.name, files.TypeFile, f.mode).Source = path
	return nil
}

// declare lists a path in the package, without content.
func (g *stage) declare(path, kind string, mode int64) *files.Content {
	entry := &files.Content{
		Destination: path, Type: kind,
		FileInfo: &files.ContentFileInfo{Owner: "root", Group: "root", Mode: os.FileMode(mode), MTime: g.source.date},
	}
	g.files = append(g.files, entry)
	return entry
}

// write makes the package of what was collected.
func (g *stage) write(out string) error {
	info := nfpm.WithDefaults(&nfpm.Info{
		Name: "flotilla", Arch: g.arch, Platform: "linux", Version: packageVersion(g.source.version), VersionSchema: "none", Release: "1",
		Section: "net", Maintainer: "flotilla maintainers", Vendor: "flotilla", Homepage: homepage, License: "Apache-2.0",
		Description: description, MTime: g.source.date, DisableGlobbing: true,
	})
	info.Contents = g.files
	info.Scripts = nfpm.Scripts{
		PostInstall: "scripts/postinstall.sh", PreRemove: "scripts/preremove.sh", PostRemove: "scripts/postremove.sh",
	}
	info.Depends = []string{map[string]string{"deb": "passwd", "rpm": "shadow-utils"}[g.format]} // the scripts add a user
	// Only HTTPS upstreams need root certificates, and "dpkg -i" must work on a minimal system.
	info.Recommends = []string{"ca-certificates"}
	info.RPM.BuildHost = "flotilla"
	packager, err := nfpm.Get(g.format)
	if err != nil {
		return err
	}
	f, err := os.Create(filepath.Join(out, packager.ConventionalFileName(info)))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := packager.Package(info, f); err != nil {
		return err
	}
	return f.Close()
}

// packageVersion writes a version as both package managers order it: a build from
// before a release comes before the release, and hyphens separate other things.
func packageVersion(version string) string {
	release, before, ok := strings.Cut(version, "-")
	if !ok {
		return release
	}
	return release + "~" + strings.ReplaceAll(before, "-", ".")
}

// packagedUnit is the unit with the program where packages have it, and without
// the comment on how to install it by hand.
func packagedUnit(unit file) ([]byte, error) {
	const byHand, packaged = "ExecStart=/usr/local/bin/flotilla ", "ExecStart=/usr/bin/flotilla "
	at := bytes.Index(unit.data, []byte("[Unit]\n"))
	isService := strings.HasSuffix(unit.name, ".service")
	if at < 0 || (isService && bytes.Count(unit.data, []byte(byHand)) != 1) {
		return nil, fmt.Errorf("%s lacks [Unit] or %q", unit.name, byHand)
	}
	return bytes.Replace(unit.data[at:], []byte(byHand), []byte(packaged), 1), nil
}

func compress(b []byte) ([]byte, error) {
	var out bytes.Buffer
	z, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		return nil, err
	}
	if _, err := z.Write(b); err != nil {
		return nil, err
	}
	err = z.Close()
	return out.Bytes(), err
}
