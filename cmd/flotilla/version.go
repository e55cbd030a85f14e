package main

import (
	"fmt"
	"io"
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

// version returns the module version of this binary, or else its commit.
func version() string { return parseBuildInfo(debug.ReadBuildInfo()).version }

const platform = runtime.GOOS + "/" + runtime.GOARCH

// buildInfo identifies the source of a binary.
type buildInfo struct {
	version string // a release, a pseudo-version that contains the commit, or "devel"
	commit  string // first 12 digits; "" if the binary was not built in a repository
	date    string // date of the commit
}

// parseBuildInfo extracts what the go command recorded. "go install" of a version records only that
// version. A build in a checkout records the commit, and a version derived from the last tag.
func parseBuildInfo(info *debug.BuildInfo, ok bool) buildInfo {
	if !ok {
		return buildInfo{version: "unknown"}
	}
	b := buildInfo{version: info.Main.Version}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.commit = s.Value[:min(len(s.Value), 12)]
		case "vcs.time":
			b.date, _, _ = strings.Cut(s.Value, "T")
		}
	}
	if b.version == "" || b.version == "(devel)" {
		b.version = "devel"
		if b.commit != "" {
			b.version += "-" + b.commit
		}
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
