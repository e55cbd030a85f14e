package frame

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// ReportSiteLosses prints what a proposal takes from sites, and reports whether that is anything.
func ReportSiteLosses(c *cobra.Command, mesh *client.Client, proposal admin.SiteProposal, isPreview bool) (bool, error) {
	losses, err := mesh.PreviewSiteLosses(c.Context(), proposal)
	if err != nil {
		return false, err
	}
	if isPreview {
		cli.PreviewWarnings(c, losses.Warnings)
	}
	PrintSiteLosses(c.ErrOrStderr(), losses, !isPreview)
	return losses.Sites > 0, nil
}

// ReportSiteLossesOfDocument is ReportSiteLosses for the section sitePins, if the document has it. It leaves mistakes
// to the request that applies the document, whose errors name the line.
func ReportSiteLossesOfDocument(c *cobra.Command, mesh *client.Client, document []byte, isPreview bool) (bool, error) {
	var sections map[string]yaml.Node
	_ = yaml.Unmarshal(document, &sections)
	for name, section := range sections {
		var proposal admin.SiteProposal
		if !strings.EqualFold(name, "sitePins") || section.Decode(&proposal.Pins) != nil || proposal.Pins == nil {
			continue
		}
		hasLosses, err := ReportSiteLosses(c, mesh, proposal, isPreview)
		if client.StatusCode(err) == 0 {
			return hasLosses, err
		}
		fmt.Fprintln(c.ErrOrStderr(), "warning: cannot determine which tags sites would lose:", err)
	}
	return false, nil
}

// PrintSiteLosses prints what a change takes from sites.
func PrintSiteLosses(out io.Writer, losses admin.SiteLosses, isConfirmed bool) {
	would, rest := "would", losses.Sites
	if isConfirmed {
		would = "will"
	}
	for _, group := range losses.Groups {
		when := "immediately"
		if group.Grace > 0 {
			when = "after a grace period of " + settings.FormatDuration(group.Grace)
		}
		fmt.Fprintf(out, "%s %s lose %s %s: %s\n", cli.Pluralize(group.SiteCount, "site"), would, cli.Pluralize(group.TagCount, "tag"), when, cli.ListFirstNames(group.Tags, group.TagCount))
		rest -= group.SiteCount
		if len(group.Sites) > 0 {
			fmt.Fprintln(out, "  at", cli.ListFirstNames(group.Sites, group.SiteCount))
		}
	}
	if rest > 0 {
		fmt.Fprintf(out, "%s %s lose tags too\n", cli.Pluralize(rest, "other site"), would)
	}
	if losses.KeeperCount > 0 {
		fmt.Fprintf(out, "%s may keep a copy for rollbacks, and %s delete it at the next contact or bundle import; see flotilla edge list\n",
			cli.Pluralize(losses.KeeperCount, "site"), would)
	}
	if len(losses.Keepers) > 0 {
		fmt.Fprintln(out, "  at", cli.ListFirstNames(losses.Keepers, losses.KeeperCount))
	}
	if losses.Delayed > 0 {
		fmt.Fprintf(out, "The removal is delayed at %s, until the pause, hold or disconnection ends\n", cli.Pluralize(losses.Delayed, "site"))
	}
}

// DescribeLeavingTags returns a line for each tag that a site serves beside its list.
func DescribeLeavingTags(report sitelist.Report) (lines []string) {
	for _, tag := range report.Leaving {
		until := "; no longer pinned, but still served until the site is resumed, connected and in sync"
		if tag.Kept {
			until = "; no longer pinned, but retained because the site itself pins, syncs or runs it"
		} else if !tag.Until.IsZero() {
			until = "; no longer pinned, and served until " + cli.FormatTimestamp(tag.Until)
		}
		lines = append(lines, tag.String()+" is "+cli.ShortDigest(tag.Digest)+until)
	}
	if unnamed := report.LeavingCount - len(lines); unnamed > 0 {
		lines = append(lines, cli.Pluralize(unnamed, "more unpinned tag"))
	}
	return lines
}
