package main

import (
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

const lossesYesUsage = "do not ask for confirmation if edge sites lose tags"

// confirmSiteLosses prints what a proposal takes from sites. If that is anything, it asks on a terminal. Without
// one it goes on, because scripts for earlier releases give no --yes.
func confirmSiteLosses(c *cobra.Command, mesh *client.Client, confirm cli.Confirmation, proposal admin.SiteProposal) error {
	losses, err := mesh.PreviewSiteLosses(c.Context(), proposal)
	if client.StatusCode(err) == http.StatusNotFound { // the route, or what the proposal names
		if _, err := mesh.PreviewSiteLosses(c.Context(), admin.SiteProposal{}); client.StatusCode(err) == http.StatusNotFound {
			fmt.Fprintln(c.ErrOrStderr(), "warning: the node runs an earlier release, which cannot tell what sites lose")
			return nil
		}
		if !confirm.DryRun { // a load balancer may have chosen an older node; the change itself tells
			return nil
		}
	}
	if err != nil {
		return err
	}
	if confirm.DryRun { // the change itself prints them
		for _, warning := range losses.Warnings {
			fmt.Fprintln(c.ErrOrStderr(), "warning:", warning)
		}
	}
	asks := losses.Sites > 0 && !confirm.Yes && !confirm.DryRun && cli.IsInteractive(c)
	printSiteLosses(c.ErrOrStderr(), losses, !asks && !confirm.DryRun)
	if asks {
		return cli.ConfirmOnTerminal(c)
	}
	return nil
}

// confirmDocumentLosses is confirmSiteLosses for the section sitePins, if the document has it. It leaves mistakes
// to the request that applies the document, whose errors name the line.
func confirmDocumentLosses(c *cobra.Command, mesh *client.Client, confirm cli.Confirmation, document []byte) error {
	var sections map[string]yaml.Node
	_ = yaml.Unmarshal(document, &sections)
	for name, section := range sections {
		var proposal admin.SiteProposal
		if !strings.EqualFold(name, "sitePins") || section.Decode(&proposal.Pins) != nil || proposal.Pins == nil {
			continue
		}
		err := confirmSiteLosses(c, mesh, confirm, proposal)
		if client.StatusCode(err) == 0 {
			return err
		}
		fmt.Fprintln(c.ErrOrStderr(), "warning: it is not known what sites lose:", err)
	}
	return nil
}

func printSiteLosses(out io.Writer, losses admin.SiteLosses, isConfirmed bool) {
	would, rest := "would", losses.Sites
	if isConfirmed {
		would = "will"
	}
	for _, group := range losses.Groups {
		when := "at once"
		if group.Grace > 0 {
			when = "after a grace period of " + settings.FormatDuration(group.Grace)
		}
		fmt.Fprintf(out, "%s %s lose %s %s: %s\n", cli.Pluralize(group.SiteCount, "site"), would, cli.Pluralize(group.TagCount, "tag"), when, listFirstNames(group.Tags, group.TagCount))
		rest -= group.SiteCount
		if len(group.Sites) > 0 {
			fmt.Fprintln(out, "  at", listFirstNames(group.Sites, group.SiteCount))
		}
	}
	if rest > 0 {
		fmt.Fprintf(out, "%s %s lose tags too\n", cli.Pluralize(rest, "other site"), would)
	}
	if losses.Delayed > 0 {
		fmt.Fprintf(out, "Paused, held or offline, and keeping the tags until that ends: %s\n", cli.Pluralize(losses.Delayed, "site"))
	}
}

// describeLeavingTags returns a line for each tag that a site serves beside its list.
func describeLeavingTags(report sitelist.Report) (lines []string) {
	for _, tag := range report.Leaving {
		until := "; it waits for a resume, or for the listed tags of its repository"
		if tag.Kept {
			until = "; it stays while the site pins, syncs or runs it"
		} else if !tag.Until.IsZero() {
			until = " until " + formatTimestamp(tag.Until)
		}
		lines = append(lines, tag.String()+" is "+cli.ShortDigest(tag.Digest)+until)
	}
	if unnamed := report.LeavingCount - len(lines); unnamed > 0 {
		lines = append(lines, cli.Pluralize(unnamed, "unnamed tag"))
	}
	return lines
}
