package fleetcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

func edgeListCommand() *cobra.Command {
	var r cli.Remote
	var asJSON, showsCost bool
	var query admin.SiteQuery
	var limit int
	c := &cobra.Command{
		Use:   "list [PATTERN]",
		Short: "List the sites with their state",
		Long: `List the sites with their state, followed by the number of sites in each state. A site
is complete only if it has reported that it stores all images that are now pinned for it.
DESIRED TAGS counts the tags that are pinned for a site, and MISSING what it has yet to download.
DETAILS begins with the image version that the site serves, and the desired one if that differs.

  complete  serves all its desired tags
  copying   is downloading, or has not reported since a change
  staged    is paused, and has downloaded all its desired images
  waiting   waits for its download window or budget, a bundle, or an image at the centre
  held      a safety check has stopped a change until flotilla edge resume
  failing   cannot get its images; DETAILS has the cause
  offline   has not contacted the centre on schedule
  cloned    several machines use its credential
  empty     has no desired tags
  pending   has not enrolled yet
  unknown   has not reported yet`,
		Example: `  flotilla edge list 'shop-*' --label ring=1 --state offline,failing`,
		Args:    cli.AtMostOneArgument("pattern of sites"),
		RunE: func(c *cobra.Command, args []string) error {
			if limit < 0 {
				return cli.NewUsageError(errors.New("--limit must be 0 or more"))
			}
			query.Site = "*"
			if len(args) > 0 {
				query.Site = args[0]
			}
			const pageSize = 2000 // keeps the largest page within the client's limit for a response
			all := admin.SiteList{Sites: []admin.Site{}}
			for {
				query.Limit = pageSize
				if limit > 0 {
					query.Limit = min(pageSize, limit-len(all.Sites))
				}
				page, err := r.Client().Sites(c.Context(), query)
				if err != nil {
					return err
				}
				page.Sites = append(all.Sites, page.Sites...)
				all = page
				query.After = page.Next
				if page.Next == "" || len(all.Sites) == limit {
					break
				}
			}
			err := cli.PrintResult(c, asJSON, all, printSites)
			if showsCost && !asJSON {
				fmt.Fprintln(c.OutOrStdout(), "last updates:", all.LastUpdates.SummarizeSites())
				printWholeLayers(c.OutOrStdout(), "downloaded in full by", all.LastUpdates.Whole)
				err = cmp.Or(err, printTrafficOfMonth(c, r.Client(), query.SiteSelector))
			}
			return err
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	addLabelSelectorFlag(c, &query.Labels)
	c.Flags().StringSliceVar(&query.States, "state", nil, "list only sites in these states: "+strings.Join(admin.SiteStates(), ", ")+"; or paused")
	c.Flags().BoolVar(&showsCost, "cost", false, "also print how much the sites downloaded for their last updates, and in this month")
	c.Flags().IntVar(&limit, "limit", 100, "list at most this many sites; 0 lists all")
	c.Flags().StringVar(&query.After, "after", "", "list only the sites whose names sort after this one, for the next page")
	return c
}

func printSites(out io.Writer, list admin.SiteList) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SITE\tSTATE\tDESIRED TAGS\tMISSING\tLAST CONTACT\tNODE VERSION\tLABELS\tDETAILS")
	for _, s := range list.Sites {
		details := s.Why
		if s.Serves != "" {
			details = strings.TrimSuffix("serves "+s.SummarizeServes()+"; "+s.Why, "; ")
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\t%s\t%s\t%s\n",
			s.Name, s.State, s.Images, formatSiteMissing(s), formatLastContact(s.LastContact), cmp.Or(s.Report.Version, "-"), cli.FormatShortList(s.Labels), details)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if list.Next != "" {
		fmt.Fprintf(out, "more sites follow: add --after %s, or --limit 0\n", list.Next)
	}
	fmt.Fprintln(out, formatSiteCounts(list.Counts))
	printIndirectSites(out, list.Indirect)
	printSilentMembers(out, list.Silent)
	return nil
}

// formatSiteCounts returns a text such as "3 sites: 2 complete, 1 offline".
func formatSiteCounts(byState map[string]int) string {
	total := 0
	var counts []string
	for _, state := range admin.SiteStates() {
		if n := byState[state]; n > 0 {
			total += n
			counts = append(counts, fmt.Sprintf("%d %s", n, state))
		}
	}
	return strings.TrimSuffix(cli.Pluralize(total, "site")+": "+strings.Join(counts, ", "), ": ")
}

func printIndirectSites(out io.Writer, sites admin.IndirectSites) {
	if text := sites.Describe(); text != "" {
		fmt.Fprintln(out, text)
	}
}

func printSilentMembers(out io.Writer, names []string) {
	for _, name := range names {
		fmt.Fprintf(out, "the centre's node %s did not answer: sites that are connected to it may appear offline or out of sync\n", name)
	}
}

// formatSiteMissing formats how many tags and bytes a site still lacks. The result is "unknown" until the
// site has reported on its current list.
func formatSiteMissing(s admin.Site) string {
	switch {
	case s.Complete || s.State == admin.SiteEmpty || s.State == admin.SiteStaged:
		return "-"
	case s.Outdated || s.Report.Current != s.List || s.Report.IncompleteCount == 0:
		return "unknown"
	case s.Report.MissingBytes == 0: // a site learns the sizes from the manifests
		return cli.Pluralize(s.Report.IncompleteCount, "tag")
	}
	return cli.Pluralize(s.Report.IncompleteCount, "tag") + ", " + cli.FormatSize(s.Report.MissingBytes)
}

// formatLastServed returns a clause to append, or "" for an unknown image. state is that of the site.
func formatLastServed(d digest.Digest, state string) string {
	switch {
	case d == "":
		return ""
	case state == admin.SiteStaged:
		return "; still serves " + cli.ShortDigest(d)
	}

	// Any other site may have switched since its report.
	return "; served " + cli.ShortDigest(d) + " at its last report"
}

func formatLastContact(t time.Time) string {
	switch age := time.Since(t); {
	case t.IsZero():
		return "never"
	case age < 2*time.Minute:
		return "now"
	case age < 2*time.Hour:
		return fmt.Sprintf("%d min ago", age/time.Minute)
	}
	return cli.FormatTimestamp(t)
}

func edgeShowCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "show NAME",
		Short: "Show a site's state, settings and pins, and which pinned images it has",
		Args:  oneNameArgument("name of the site"),
		RunE: func(c *cobra.Command, args []string) error {
			site, err := r.Client().Site(c.Context(), args[0])
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, site, printSiteDetails)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// hasPendingTrust reports whether the site uses an earlier URL, CA or key. One that has never reported has none to replace.
func hasPendingTrust(s admin.Site) bool {
	return s.Trust != "" && s.Trust != admin.TrustConfirmed && !s.Reported.IsZero()
}

func describeMonthlyBudget(limits sitelist.Settings, report sitelist.Report) string {
	text := fmt.Sprintf("%s a month, renewed on day %d", cli.FormatSize(limits.MonthlyBudget), limits.BudgetDay)
	if report.LinkRules {
		text += "; " + cli.FormatSize(report.BytesThisMonth) + " used at the last report"
	}
	return text
}

func describeSitePin(p admin.SitePin) string {
	text := p.String()
	if p.Together {
		text += " (atomic)"
	}
	if p.WaitForUnmetered > 0 {
		text += " (waits " + settings.FormatDuration(p.WaitForUnmetered) + " for an unmetered link)"
	}
	return text
}

func printSiteDetails(out io.Writer, s admin.SiteDetails) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	row := func(isKnown bool, name, value string) {
		if isKnown {
			fmt.Fprintf(w, "%s:\t%s\n", name, value)
		}
	}
	limits, report := s.Settings, s.Report
	row(true, "site", s.Name)
	row(true, "state", strings.TrimSuffix(s.State+"; "+s.Why, "; "))
	row(s.Serves != "", "serves", s.DescribeServes())
	row(true, "missing", formatSiteMissing(s.Site))
	row(true, "last contact", formatLastContact(s.LastContact))
	row(!s.Reported.IsZero(), "last report", cli.FormatTimestamp(s.Reported))
	row(report.Version != "", "version", report.Version)
	row(report.Disk.Total > 0, "disk", cli.FormatSize(report.Disk.Free)+" free of "+cli.FormatSize(report.Disk.Total))
	row(!s.Enrolled.IsZero(), "enrolled", cli.FormatTimestamp(s.Enrolled))
	row(s.Token != "", "enrolment token", s.Token)
	row(hasPendingTrust(s.Site), "trust", "the site has not applied the centre's new URL, CA, host names or key: "+cmp.Or(s.TrustWhy, s.Trust))
	row(len(s.Labels) > 0, "labels", strings.Join(s.Labels, " "))
	row(true, "may pull", strings.Join(s.Allow, " "))
	row(limits.Window != "", "download window", limits.Window+" "+cmp.Or(limits.TimeZone, "UTC"))
	row(limits.Rate > 0, "rate limit", cli.FormatSize(limits.Rate)+"/s")
	row(limits.MonthlyBudget > 0, "download budget", describeMonthlyBudget(limits, report))
	row(limits.Budget > 0 && limits.MonthlyBudget == 0, "download budget", cli.FormatSize(limits.Budget)+" a day; "+cli.FormatSize(report.BytesToday)+" used at the last report")
	row(limits.Every > 0, "contacts centre", "every "+limits.Every.String())
	if s.LastUpdate != nil {
		row(true, "last update", describeLastUpdate(*s.LastUpdate))
	}
	if s.LastUpdate != nil && !isFirstDownload(*s.LastUpdate) {
		for i, layer := range s.LastUpdate.Whole {
			row(true, "full download", describeWholeLayer(layer))
			row(showsRemedy(s.LastUpdate.Whole, i), "remedy", layer.Remedy)
		}
	}
	if s.Grace != nil {
		row(true, "grace period", settings.FormatDuration(*s.Grace)+" before an unpinned tag is removed")
	}
	row(report.Running != sitelist.RunningSummary{}, "running", report.Running.String())
	for _, line := range report.RunningProblems {
		row(true, "problem", line)
	}
	if s.RunningBlocked != nil {
		row(true, "blocked but running", s.RunningBlocked.DescribeImages())
	}
	row(s.RunsUnknown != "" && report.Running.Machines > 0, "pods", "unknown: "+s.RunsUnknown)
	if s.RunsUnknown == "" {
		row(report.RunDetails.Silence != "", "pods", "unknown: "+report.RunDetails.Silence)
		for _, cause := range report.RunDetails.Causes {
			row(true, "pods", "sha256:"+cause.ID+": "+cause.Text)
		}
	}
	for _, line := range frame.DescribeLeavingTags(report) {
		row(true, "unpinned tag", line)
	}
	for _, image := range report.Use.Images {
		use := describeUse(image.Running)
		if s.IsBlocked(image) {
			use += ", BLOCKED"
		}
		row(true, "not pinned", image.Repo+"@"+image.Digest.String()+", "+use)
	}
	row(s.UseUnknown != "", "not pinned", "unknown whether other images are in use: "+s.UseUnknown)
	for _, p := range s.Pins {
		row(true, "pin", describeSitePin(p))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	printSilentMembers(out, s.Silent)
	if len(s.Listed) == 0 {
		return nil
	}
	return printSiteTags(out, s)
}

// printSiteTags prints the table of a site's desired tags.
func printSiteTags(out io.Writer, s admin.SiteDetails) error {
	report := s.Report
	incomplete := map[sitelist.Name]sitelist.IncompleteImage{}
	for _, image := range report.Incomplete {
		incomplete[sitelist.Name{Repo: image.Repo, Tag: image.Tag}] = image
	}
	isCurrent := !s.Outdated && report.Current == s.List
	hasCheckedAll := len(incomplete) > 0 || report.Reason == sitelist.ReasonStaged
	isItemized := s.State != admin.SiteCloned && isCurrent && hasCheckedAll && len(incomplete) == report.IncompleteCount

	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nTAG\tSERVES\tDESIRED\tPLATFORMS\tSTATE")
	for _, image := range s.Listed {
		version := s.Versions[image.Name().String()].ListedVersion
		desired := cli.ShortDigest(image.Digest)
		serves := describeLastServed(s, image.Name())
		state := "unknown"
		if lacking, ok := incomplete[image.Name()]; ok && isCurrent {
			state = describeIncomplete(lacking)
		} else if s.Complete || isItemized {
			state = "in sync"
			serves = cmp.Or(version, desired)
		}
		if version != "" {
			desired = version + " (" + desired + ")"
		}
		if run := s.Runs[image.Name().String()]; run != "" {
			state += "; pods: " + string(run)
		}
		platforms := "all"
		if slices.Contains(s.Sparse, image.Name()) {
			platforms = "those at the centre"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", image.Name(), serves, desired, cmp.Or(strings.Join(image.Platforms, ","), platforms), state)
	}
	if len(s.Sparse) > 0 {
		fmt.Fprintf(w, "\nSome platforms of %s are missing at the centre, and so at the site: push them, or pin only the available ones with --platform.\n", cli.Pluralize(len(s.Sparse), "tag"))
	}
	return w.Flush()
}

// describeLastServed names the image that a tag had at the site's last report.
func describeLastServed(s admin.SiteDetails, name sitelist.Name) string {
	tag, hasVersions := s.Versions[name.String()]
	if !hasVersions { // an attachment
		tag.Served = s.LastServed[name.String()]
		tag.Unknown = tag.Served == ""
	}

	// Only a staged site cannot have switched since its report.
	if tag.Served == "" || s.State == admin.SiteStaged {
		return tag.DescribeServed()
	}
	return tag.DescribeServed() + " (as last reported)"
}

func describeIncomplete(image sitelist.IncompleteImage) string {
	if image.Reason == sitelist.ReasonStaged {
		return describeWait(image)
	}

	text := "out of sync"
	if image.MissingBytes > 0 {
		text += ", " + cli.FormatSize(image.MissingBytes) + " missing"
	}
	return strings.TrimSuffix(text+"; "+describeWait(image), "; ")
}
