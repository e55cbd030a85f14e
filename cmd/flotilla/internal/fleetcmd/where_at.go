package fleetcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

const atFlag = "at"

func addAtFlag(c *cobra.Command) {
	c.Flags().String(atFlag, "", "with --site: ask the sites' logbooks about a time such as '2027-03-14 09:30', or an age such as 7d")
}

// parseAtFlag also refuses the flags that concern the present.
func parseAtFlag(c *cobra.Command) (time.Time, error) {
	if !c.Flags().Changed("site") {
		return time.Time{}, cli.NewUsageError(errors.New("--at needs --site"))
	}
	for _, other := range []string{"wait", "staged", "cost"} {
		if c.Flags().Changed(other) {
			return time.Time{}, cli.NewUsageError(fmt.Errorf("--%s cannot be used with --at", other))
		}
	}

	text := c.Flags().Lookup(atFlag).Value.String()
	for _, layout := range []string{time.RFC3339, time.DateTime, "2006-01-02 15:04"} {
		if at, err := time.ParseInLocation(layout, text, time.Local); err == nil {
			return at, nil
		}
	}
	if age, err := settings.ParseDuration(text); err == nil && age > 0 {
		return time.Now().Add(-age), nil
	}
	return time.Time{}, cli.NewUsageError(fmt.Errorf(
		"--at %.40q: must be a time such as '2027-03-14 09:30' or 2027-03-14T09:30:00Z, or an age such as 7d", text))
}

// runAt implements where --site --at. It prints the answer even if too few sites served the image.
func (a *siteWait) runAt(c *cobra.Command, r *cli.Remote, image frame.ImageName, asJSON bool) error {
	at, err := parseAtFlag(c)
	if err != nil {
		return err
	}
	query := admin.ImageAtTimeQuery{SiteSelector: a.sites, Repository: image.Repo, Time: at}
	query.Reference = cmp.Or(image.Ref.Digest.String(), image.Ref.Tag)
	found, err := fetchImageAtTime(c.Context(), r.Client(), query)
	if err != nil {
		return err
	}
	if err := cli.PrintResult(c, asJSON, found, printImageAtTime); err != nil {
		return err
	}

	served, ran := countAnswers(found.Sites)
	counts, verb := served, "have served"
	if a.needsRunning {
		counts, verb = ran, "have run"
	}
	if total := len(found.Sites); counts[admin.LogbookYes] < a.requiredSites(total) {
		return fmt.Errorf("sites that are known to %s %s at that time: %d of %d%s",
			verb, image, counts[admin.LogbookYes], total, a.describeRequired(total))
	}
	return nil
}

// fetchImageAtTime reads all pages.
func fetchImageAtTime(ctx context.Context, mesh *client.Client, query admin.ImageAtTimeQuery) (admin.ImageAtTime, error) {
	var earlier []admin.SiteAtTime
	for {
		page, err := mesh.WhereAtTime(ctx, query)
		page.Sites = slices.Concat(earlier, page.Sites)
		if err != nil || page.Next == "" {
			return page, err
		}
		earlier = page.Sites
		query.Reference = "sha256:" + page.Image // the tag may move
		query.After = page.Next
	}
}

func countAnswers(sites []admin.SiteAtTime) (served, ran map[string]int) {
	served = map[string]int{}
	ran = map[string]int{}
	for _, s := range sites {
		served[s.Served]++
		ran[s.Ran]++
	}
	return served, ran
}

func printImageAtTime(out io.Writer, found admin.ImageAtTime) error {
	fmt.Fprintf(out, "%s image %s at %s\n", found.Repository, found.Image, cli.FormatTimestamp(found.Time.Local()))
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SITE\tSERVED\tRAN\tTAGS AT THAT TIME\tDETAILS")
	for _, s := range found.Sites {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", s.Site, s.Served, s.Ran, formatServedTags(s), explainSiteAtTime(s, found.Time))
	}
	if err := w.Flush(); err != nil {
		return err
	}

	served, _ := countAnswers(found.Sites)
	summary := fmt.Sprintf("served at %d of %s", served[admin.LogbookYes], cli.Pluralize(len(found.Sites), "site"))
	if n := served[admin.LogbookUnknown]; n > 0 {
		summary += fmt.Sprint("; unknown at ", n)
	}
	_, err := fmt.Fprintln(out, summary)
	return err
}

func formatServedTags(s admin.SiteAtTime) string {
	var tags []string
	for _, t := range s.Tags {
		tags = append(tags, t.Tag+"="+t.Image)
	}
	if s.MoreTags > 0 {
		tags = append(tags, fmt.Sprintf("and %d more", s.MoreTags))
	}
	return cmp.Or(strings.Join(tags, ", "), "-")
}

func explainSiteAtTime(s admin.SiteAtTime, at time.Time) string {
	var notes []string
	if s.BySiteClock {
		notes = append(notes, siteClockNote)
	}
	if !s.KnownUntil.IsZero() && !at.Before(s.KnownUntil) {
		notes = append(notes, "its log ends at "+formatSecond(s.KnownUntil))
	}
	if s.Ran == admin.LogbookUnknown && s.Served != admin.LogbookUnknown {
		notes = append(notes, "no complete report from a mirror agent at that time")
	}
	if s.Condition != "" {
		notes = append(notes, s.DescribeCondition())
	}
	return strings.Join(notes, "; ")
}
