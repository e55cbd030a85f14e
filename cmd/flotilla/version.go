package main

import (
	"fmt"
	"io"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func versionCommand() *cobra.Command {
	var asJSON bool
	c := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		RunE: func(c *cobra.Command, _ []string) error {
			b := parseBuildInfo(debug.ReadBuildInfo())
			answer := map[string]string{"version": b.version, "commit": b.commit, "date": b.date, "go": runtime.Version(), "platform": platform}
			return cli.PrintResult(c, asJSON, answer, func(out io.Writer, _ map[string]string) error {
				_, err := fmt.Fprintln(out, "flotilla", b.fullVersion())
				return err
			})
		},
	}
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// sourceVersion names the program, and through it the packages and the image. A test compares the chart with it.
// A release is the commit with the tag "v" + sourceVersion; the commit after it raises the number.
const sourceVersion = "0.7.0"

// version returns the version of this binary.
func version() string { return parseBuildInfo(debug.ReadBuildInfo()).version }

const platform = runtime.GOOS + "/" + runtime.GOARCH

// buildInfo identifies the source of a binary.
type buildInfo struct {
	version string // such as v0.4.0, or v0.4.0-dev.20260102030405-0123456789ab for a commit before that release
	commit  string // first 12 digits; "" if the binary was not built in a repository
	date    string // date of the commit
}

// pseudoVersionSuffix matches the time and the commit in a version that the go command has made up.
var pseudoVersionSuffix = regexp.MustCompile(`[0-9]{14}-[0-9a-f]{12}(\+dirty)?$`)

// parseBuildInfo extracts what the go command recorded. "go install" of a version records only that
// version. A build in a checkout records the commit, and a version derived from the last tag.
func parseBuildInfo(info *debug.BuildInfo, ok bool) buildInfo {
	const release = "v" + sourceVersion
	b := buildInfo{version: release + "-dev"}
	if !ok {
		return b
	}
	var commitTime string
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.commit = s.Value[:min(len(s.Value), 12)]
		case "vcs.time":
			b.date, _, _ = strings.Cut(s.Value, "T")
			commitTime = strings.NewReplacer("-", "", ":", "", "T", "", "Z", "").Replace(s.Value)
		}
	}
	// The time comes before the commit, so that package managers order development builds.
	switch module := info.Main.Version; {
	case module == release, module == release+"+dirty", strings.HasPrefix(module, release+"-"): // or a tag such as v0.4.0-rc.1
		b.version = module
	case pseudoVersionSuffix.MatchString(module):
		b.version += "." + pseudoVersionSuffix.FindString(module)
	case b.commit != "":
		b.version += "." + commitTime + "-" + b.commit
	}
	return b
}

// fullVersion returns the version with the commit, Go version and platform, as a bug report needs
// it.
func (b buildInfo) fullVersion() string {
	about := []string{runtime.Version(), platform}
	if b.commit != "" {
		about = append([]string{"commit " + b.commit + " of " + b.date}, about...)
	}
	return b.version + " (" + strings.Join(about, ", ") + ")"
}
