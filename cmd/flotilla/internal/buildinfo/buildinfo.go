// Package buildinfo has the version of the program, and the commit from which it was built.
package buildinfo

import (
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
)

// sourceVersion names the program, and through it the packages and the image. A test compares the chart with it.
// A release is the commit with the tag "v" + sourceVersion; the commit after it raises the number.
const sourceVersion = "0.11.0"

// Version returns the version of this binary.
func Version() string { return Parse(debug.ReadBuildInfo()).Version }

// Platform is the system and the architecture of this binary.
const Platform = runtime.GOOS + "/" + runtime.GOARCH

// Info identifies the source of a binary.
type Info struct {
	Version string // such as v0.4.0, or v0.4.0-dev.20260102030405-0123456789ab for a commit before that release
	Commit  string // first 12 digits; "" if the binary was not built in a repository
	Date    string // date of the commit
}

// pseudoVersionSuffix matches the time and the commit in a version that the go command has made up.
var pseudoVersionSuffix = regexp.MustCompile(`[0-9]{14}-[0-9a-f]{12}(\+dirty)?$`)

// Parse extracts what the go command recorded. "go install" of a version records only that
// version. A build in a checkout records the commit, and a version derived from the last tag.
func Parse(info *debug.BuildInfo, ok bool) Info {
	const release = "v" + sourceVersion
	b := Info{Version: release + "-dev"}
	if !ok {
		return b
	}
	var commitTime string
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Commit = s.Value[:min(len(s.Value), 12)]
		case "vcs.time":
			b.Date, _, _ = strings.Cut(s.Value, "T")
			commitTime = strings.NewReplacer("-", "", ":", "", "T", "", "Z", "").Replace(s.Value)
		}
	}
	// The time comes before the commit, so that package managers order development builds.
	switch module := info.Main.Version; {
	case module == release, module == release+"+dirty", strings.HasPrefix(module, release+"-"): // or a tag such as v0.4.0-rc.1
		b.Version = module
	case pseudoVersionSuffix.MatchString(module):
		b.Version += "." + pseudoVersionSuffix.FindString(module)
	case b.Commit != "":
		b.Version += "." + commitTime + "-" + b.Commit
	}
	return b
}

// FullVersion returns the version with the commit, Go version and platform, as a bug report needs
// it.
func (b Info) FullVersion() string {
	about := []string{runtime.Version(), Platform}
	if b.Commit != "" {
		about = append([]string{"commit " + b.Commit + " of " + b.Date}, about...)
	}
	return b.Version + " (" + strings.Join(about, ", ") + ")"
}
