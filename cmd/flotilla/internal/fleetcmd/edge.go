package fleetcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/node"
)

// EdgeCommand builds the command "edge".
func EdgeCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "edge",
		Short: "Manage edge sites: small registries, as in shops, that copy images from this mesh",
		Long: `Manage sites: shops, ships and other places with their own registry, which replicates images
from this mesh, the centre. A site has one revocable credential, with which it can pull
the repositories that you allow and nothing else. flotilla pin add --site chooses the site's
desired tags. For trusted datacenters, use zones instead.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(
		edgeAddCommand(), edgeTokenCommand(), edgeTrustCommand(), edgeSetCommand(), edgeRemoveCommand(),
		edgeListCommand(), edgeShowCommand(), edgeForecastCommand(), edgeUsageCommand(), edgeLogCommand(),
		edgePauseCommand(), edgeResumeCommand(), edgeStatusCommand(), edgeLinkCommand(),
	)
	return c
}

// siteProfileFlags are the flags for the labels, rights and settings of sites.
type siteProfileFlags struct {
	labels, allow                  []string
	window, timeZone, rate, budget string
	budgetDay                      int
	every, grace                   cli.DayDuration
}

// addFlags adds the flags for a site's labels, rights and limits to c. labelFlag is the name of the flag that
// sets labels.
func (f *siteProfileFlags) addFlags(c *cobra.Command, labelFlag string) {
	c.Flags().StringSliceVar(&f.labels, labelFlag, nil, "label to set, such as ring=1; may be repeated")
	c.Flags().StringSliceVar(&f.allow, "allow", nil, "pattern of the repositories that a site may pull, such as 'pos/**'; may be repeated")
	cli.MarkRepositoryFlag(c, "allow")
	c.Flags().StringVar(&f.window, "window", "", `daily time window in which a site may download, such as 22:00-06:00; "" is the whole day`)
	cli.AddFlagAlias(c.Flags(), "hours", "window")
	c.Flags().StringVar(&f.timeZone, "time-zone", "", "time zone of the window and the budget, such as Europe/Berlin (default: UTC)")
	c.Flags().StringVar(&f.rate, "rate", "", "bandwidth limit of a site's downloads, in bytes per second, such as 256KiB; 0 is no limit")
	c.Flags().StringVar(&f.budget, "budget", "", "download limit of a site on a metered link, such as 2GiB for each day, or 20GiB/month; 0 is no limit")
	c.Flags().IntVar(&f.budgetDay, "budget-day", 0, "day on which a monthly budget is renewed, from 1 to 31; a shorter month uses its last day (a new site has 1)")
	c.Flags().Var(&f.every, "every", "contact the centre only at this interval, such as 1h; with 0, the site stays connected and gets changes immediately")
	c.Flags().Var(&f.grace, "grace", "how long a site still serves a tag that is no longer pinned for it; 0 removes it immediately (a new site has 7d)")
}

// toSiteEdit converts the flags that were set on c to the changes for a site.
func (f *siteProfileFlags) toSiteEdit(c *cobra.Command) (edit admin.SiteEdit, err error) {
	edit = admin.SiteEdit{SetLabels: f.labels, Allow: f.allow}
	if c.Flags().Changed("allow") && len(f.allow) == 0 {
		return edit, cli.NewUsageError(errors.New("--allow needs a pattern; to revoke all access of a site, use flotilla edge remove"))
	}
	if c.Flags().Changed("window") {
		window := strings.NewReplacer(" ", "", "\u2013", "-").Replace(f.window) // as copied from a document
		edit.Window = &window
	}
	if c.Flags().Changed("time-zone") {
		edit.TimeZone = &f.timeZone
	}
	if c.Flags().Changed("every") {
		edit.Every = (*time.Duration)(&f.every)
	}
	edit.Grace = frame.IfGiven(c, "grace", time.Duration(f.grace))
	if edit.Rate, err = parseSizeFlag(c, "rate", strings.TrimSuffix(f.rate, "/s")); err != nil {
		return edit, err
	}

	edit.BudgetDay = frame.IfGiven(c, "budget-day", f.budgetDay)
	if size, isMonthly := strings.CutSuffix(f.budget, "/month"); isMonthly {
		edit.MonthlyBudget, err = parseSizeFlag(c, "budget", size)
	} else {
		edit.Budget, err = parseSizeFlag(c, "budget", strings.TrimSuffix(f.budget, "/day"))
	}
	return edit, err
}

// parseSizeFlag parses text, the value of the named flag, as a size in bytes. It returns nil if the flag was
// not given.
func parseSizeFlag(c *cobra.Command, flag, text string) (*int64, error) {
	if !c.Flags().Changed(flag) {
		return nil, nil
	}
	size, err := node.ParseSize(text)
	if err != nil {
		return nil, cli.NewUsageError(fmt.Errorf("--%s %w", flag, err))
	}
	return &size, nil
}

// printToken writes only the token to standard output, so that it can be redirected into a file.
func printToken(c *cobra.Command, asJSON bool, token admin.EnrolmentToken) error {
	err := cli.PrintResult(c, asJSON, token, func(out io.Writer, token admin.EnrolmentToken) error {
		fmt.Fprintf(c.ErrOrStderr(), "This enrolment token is shown only once, and expires at %s. Store it in a file at the site, and run there:\n"+
			"  flotilla serve --edge-of URL --edge-token-file FILE\n"+
			"For clients on other machines, the site then needs anonymous.pull or accounts of its own.\n", cli.FormatTimestamp(token.Expires))
		_, err := fmt.Fprintln(out, token.Token)
		return err
	})
	if err != nil {
		return err
	}
	return cli.WarnAndCheckPropagation(c, token.Warnings, token.Everywhere)
}

// enrolmentRequest holds what the commands that print an enrolment token have in common.
type enrolmentRequest struct {
	name     string
	edit     admin.SiteEdit
	validFor time.Duration
}

// enrolmentCommand adds flags and a RunE to c, and returns c. The command takes a name as its only argument,
// requests an enrolment token with send, and prints the token.
func enrolmentCommand(c *cobra.Command, send func(context.Context, *client.Client, enrolmentRequest) (admin.EnrolmentToken, error)) *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var profile siteProfileFlags
	var file siteFile
	validFor := cli.DayDuration(7 * 24 * time.Hour)
	c.RunE = func(c *cobra.Command, args []string) error {
		if validFor <= 0 {
			return cli.NewUsageError(errors.New("--expires must be above 0: every token expires, after 3650d at most"))
		}
		edit, err := profile.toSiteEdit(c)
		if err != nil {
			return err
		}
		if err := checkBudgetSupported(c.Context(), r.Client(), edit); err != nil {
			return err
		}

		deliverToken := printToken
		if file.path != "" {
			file.name = args[0]
			if err := file.prepare(c, &r); err != nil {
				return fmt.Errorf("--file: %w", err)
			}
			deliverToken = file.save
		}

		token, err := send(c.Context(), r.Client(), enrolmentRequest{name: args[0], edit: edit, validFor: time.Duration(validFor)})
		if err != nil {
			return err
		}
		return deliverToken(c, asJSON, token)
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	profile.addFlags(c, "label")
	c.Flags().Var(&validFor, "expires", "how long the token is valid for enrolment, such as 30d")
	c.Flags().StringVar(&file.path, "file", "", "write the token, with the centre's URL and CA certificate, into this file for flotilla install")
	return c
}

func edgeAddCommand() *cobra.Command {
	var replace bool
	c := &cobra.Command{
		Use:   "add NAME --allow PATTERN",
		Short: "Add a site, and print the token with which it enrols",
		Long: `Add a site, and print the token with which one machine enrols as that site.

With --replace, an existing site gets a new token and keeps its labels, rights and
settings. The credential of its previous machine is revoked immediately.`,
		Example: `  flotilla edge add shop-114 --label ring=1 --allow 'pos/**' > token`,
		Args:    cli.OneArgument("name of the site"),
	}
	c.Flags().BoolVar(&replace, "replace", false, "revoke the credential of an existing site, and print a token for its new machine")
	return enrolmentCommand(c, func(ctx context.Context, mesh *client.Client, r enrolmentRequest) (admin.EnrolmentToken, error) {
		return mesh.AddSite(ctx, admin.NewSite{Name: r.name, SiteEdit: r.edit, ValidFor: r.validFor, Replace: replace})
	})
}

func edgeTokenCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "token",
		Short: "Manage tokens with which many sites enrol, such as machines from one disk image",
		Args:  cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	remove := frame.Remover[cli.Change]{
		Noun: "token",
		Send: func(mesh *client.Client, ctx context.Context, name string) (cli.Change, error) {
			done, err := mesh.RemoveSiteToken(ctx, name)
			return cli.Change{Everywhere: done.Everywhere, Warnings: done.Warnings}, err
		},
	}.BuildCommand(&cobra.Command{Use: "remove NAME", Short: "Remove a token; sites that have enrolled with it keep working", Args: oneNameArgument("name of the token")})
	c.AddCommand(edgeTokenAddCommand(), frame.ListCommand("List the tokens", (*client.Client).SiteTokens, printSiteTokens), remove)
	return c
}

func edgeTokenAddCommand() *cobra.Command {
	var names string
	var uses int
	c := &cobra.Command{
		Use:   "add NAME --names PATTERN --uses N --allow PATTERN",
		Short: "Create a token with which many sites enrol, and print it",
		Long: `Create a token with which many sites enrol, and print it. Each machine enrols under its
--edge-name or its host name, and gets the token's labels, rights and settings.`,
		Example: `  flotilla edge token add shops --names 'shop-*' --uses 2000 --expires 90d --allow 'pos/**'`,
		Args:    cli.OneArgument("name of the token"),
	}
	c.Flags().StringVar(&names, "names", "", "pattern of the site names that may enrol, such as 'shop-*'")
	c.Flags().IntVar(&uses, "uses", 0, "how many sites may enrol")
	return enrolmentCommand(c, func(ctx context.Context, mesh *client.Client, r enrolmentRequest) (admin.EnrolmentToken, error) {
		if names == "" || uses == 0 {
			return admin.EnrolmentToken{}, cli.NewUsageError(errors.New("--names and --uses are required"))
		}
		return mesh.AddSiteToken(ctx, admin.NewSiteToken{Name: r.name, SiteEdit: r.edit, ValidFor: r.validFor, Names: names, Uses: uses})
	})
}

// oneNameArgument requires exactly one positional argument, which must be a valid name of a site or token.
// The error message says that patterns are not allowed, because other edge commands accept them.
func oneNameArgument(what string) cobra.PositionalArgs {
	return cobra.MatchAll(cli.OneArgument(what), func(_ *cobra.Command, args []string) error {
		if sitelist.CheckName(args[0]) != nil {
			return cli.NewUsageError(fmt.Errorf("%q is not a valid %s; this command takes no pattern", args[0], what))
		}
		return nil
	})
}

func printSiteTokens(out io.Writer, list admin.SiteTokenList) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TOKEN\tSITE NAMES\tENROLMENTS USED\tEXPIRES\tLABELS\tALLOWED REPOSITORIES")
	for _, t := range list.Tokens {
		fmt.Fprintf(w, "%s\t%s\t%d of %d\t%s\t%s\t%s\n", t.Name, t.Names, t.Used, t.Uses, cli.FormatTimestamp(t.Expires), cli.FormatShortList(t.Labels), cli.FormatShortList(t.Allow))
	}
	return w.Flush()
}

// siteChangeCommand builds a command that calls send with its argument, a pattern of site names. The command
// then prints verb and the number of affected sites, such as "changed 3 sites".
func siteChangeCommand(use, short, verb string, send func(*cobra.Command, *client.Client, string) (admin.SitesChanged, error)) *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   use,
		Short: short,
		Args:  cli.OneArgument("name or pattern of sites"),
		RunE: func(c *cobra.Command, args []string) error {
			done, err := send(c, r.Client(), args[0])
			if err != nil {
				return err
			}
			if err := cli.PrintResult(c, asJSON, done, func(out io.Writer, done admin.SitesChanged) error {
				_, err := fmt.Fprintln(out, verb, cli.Pluralize(done.Sites, "site"))
				return err
			}); err != nil {
				return err
			}
			return cli.WarnAndCheckPropagation(c, done.Warnings, done.Everywhere)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func edgeSetCommand() *cobra.Command {
	var profile siteProfileFlags
	var withLabels, removeLabels []string
	var confirm cli.Confirmation
	c := siteChangeCommand("set PATTERN", "Change the labels, rights or limits of sites", "changed",
		func(c *cobra.Command, mesh *client.Client, pattern string) (admin.SitesChanged, error) {
			edit, err := profile.toSiteEdit(c)
			if err != nil {
				return admin.SitesChanged{}, err
			}
			edit.RemoveLabels = removeLabels
			if len(edit.SetLabels)+len(edit.RemoveLabels)+len(edit.Allow) == 0 && edit.MonthlyBudget == nil && edit.BudgetDay == nil &&
				edit.Window == nil && edit.TimeZone == nil && edit.Rate == nil && edit.Budget == nil && edit.Every == nil && edit.Grace == nil {
				return admin.SitesChanged{}, cli.NewUsageError(errors.New("nothing to change: --label only selects sites, and --set-label sets a label"))
			}
			if err := checkBudgetSupported(c.Context(), mesh, edit); err != nil {
				return admin.SitesChanged{}, err
			}
			sites := admin.SiteSelector{Site: pattern, Labels: withLabels}
			asJSON, _ := c.Flags().GetBool("json")
			var done admin.SitesChanged
			_, err = cli.Proposal[cli.Change]{
				Preview: "The sites " + sites.String() + " would be changed.",
				Send: func(mesh *client.Client) (_ cli.Change, err error) {
					done, err = mesh.EditSites(c.Context(), sites, edit)
					return cli.Change{Warnings: done.Warnings}, err
				},
				ReportLosses: func(isPreview bool) (bool, error) {
					return frame.ReportSiteLosses(c, mesh, admin.SiteProposal{Edit: &edit, Sites: sites}, isPreview)
				},
			}.Submit(c, confirm, asJSON)
			return done, err
		})
	confirm.AddFlags(c, cli.LossesYesUsage)
	c.Long = `Change the labels, rights or limits of the sites that exist now. Omitted flags change
nothing, and --allow replaces all patterns. Sites that enrol later get the settings of their token.

If sites lose tags, the command names them, and on a terminal asks for confirmation.`
	c.Example = `  flotilla edge set 'shop-*' --window 22:00-06:00 --time-zone Europe/Berlin --rate 256KiB --budget 2GiB
  flotilla edge set shop-114 --set-label ring=2`
	profile.addFlags(c, "set-label")
	c.Flags().StringSliceVar(&removeLabels, "remove-label", nil, "key of a label to remove; may be repeated")
	addLabelSelectorFlag(c, &withLabels)
	return c
}

func addLabelSelectorFlag(c *cobra.Command, labels *[]string) {
	c.Flags().StringSliceVar(labels, "label", nil, "select only sites with this label, such as ring=1; may be repeated")
}

func edgeRemoveCommand() *cobra.Command {
	return frame.Remover[cli.Change]{
		Noun: "site",
		Send: func(mesh *client.Client, ctx context.Context, name string) (cli.Change, error) {
			done, err := mesh.RemoveSite(ctx, name)
			return cli.Change{Everywhere: done.Everywhere, Warnings: done.Warnings}, err
		},
	}.BuildCommand(&cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a site, and revoke its credential",
		Long: `Remove a site, and revoke its credential. Its connection to the centre and its downloads
end immediately. The site keeps serving the images that it has.`,
		Args: oneNameArgument("name of the site"),
	})
}

func edgePauseCommand() *cobra.Command {
	var labels []string
	var holdsNewTags bool
	c := siteChangeCommand("pause PATTERN", "Let sites download releases, but not switch to them", "requested a pause of",
		func(c *cobra.Command, mesh *client.Client, pattern string) (admin.SitesChanged, error) {
			sites := admin.SiteSelector{Site: pattern, Labels: labels}
			if !holdsNewTags {
				return mesh.PauseSitesAndListNewTags(c.Context(), sites)
			}
			return mesh.PauseSites(c.Context(), sites)
		})
	c.Flags().BoolVar(&holdsNewTags, "hold-new-tags", true, "keep new tags out of the sites' tag lists")
	c.Flags().Lookup("hold-new-tags").Hidden = true
	c.Long = `Let sites download releases, but not switch to them. A paused site moves and removes no
tag, and keeps new tags out of its tag lists, so that version ranges do not select them.
Its state is "staged" once it has downloaded all images that are pinned for it.
flotilla edge resume lets it switch.

flotilla edge list shows which sites have confirmed the pause.`
	c.Example = `  flotilla edge pause 'shop-*'
  flotilla where pos/till:stable --site 'shop-*' --staged --wait 8h
  flotilla edge resume 'shop-*' --label ring=1`
	addLabelSelectorFlag(c, &labels)
	return c
}
