package accesscmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// TeamCommand builds the command "team".
func TeamCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "team",
		Short: "Manage teams (projects), which control the robots and access rules of their repositories",
		Long: `A team is like a project in Harbor. It has a folder: the repositories under one name
prefix. Its administrators may do everything in that folder, and manage the team's rules
and robots. An administrator of the mesh adds teams.

A team's robots have names such as shop+ci. flotilla robot adds, rotates and removes them.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(teamAddCommand(), frame.ListCommand("List the teams that you may see", (*client.Client).Teams, printTeams), teamRulesCommand(), teamRemoveCommand())
	return c
}

func teamAddCommand() *cobra.Command {
	var r cli.Remote
	var entry admin.TeamEntry
	var asJSON bool
	var confirm cli.Confirmation
	c := &cobra.Command{
		Use:     "add NAME",
		Short:   "Add a team, or change its folder and administrators",
		Long:    "Add a team, or change an existing one, whose rules and robots stay.\n\n" + frame.AddHelp,
		Example: `  flotilla team add shop --admin ann --admin group:shop-leads`,
		Args:    cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			entry.Name = args[0]
			edit := admin.TeamEdit{
				Folder: frame.IfGiven(c, "folder", entry.Folder),
				Admins: frame.ListIfGiven(c, "admin", entry.Admins),
			}
			done, err := cli.Proposal[cli.Change]{
				Preview: "The team " + entry.Name + " would be saved.",
				Send: func(mesh *client.Client) (cli.Change, error) {
					applied, err := mesh.AddOrEditTeam(c.Context(), entry.Name, edit)
					return cli.Change{Everywhere: applied.Everywhere, Warnings: applied.Warnings}, err
				},
			}.Submit(c, confirm, asJSON)
			if err != nil {
				return err
			}

			// The change is made, so a team that cannot be read is no failure.
			text := "the team " + entry.Name + " was saved"
			if team, err := fetchTeam(c.Context(), r.Client(), entry.Name); err == nil {
				admins := cmp.Or(strings.Join(team.Admins, ", "), "none")
				text += fmt.Sprintf(", with the folder %s; administrators: %s", team.Folder, admins)
			}
			return cli.ReportChange(c, asJSON, done, text)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, cli.UnusedYesUsage)
	c.Flags().StringVar(&entry.Folder, "folder", "", "repository prefix that belongs to the team (default: the team's name)")
	c.Flags().StringSliceVar(&entry.Admins, "admin", nil, "an account, or a group as group:NAME, that administers the team; can be repeated")
	return c
}

func printTeams(out io.Writer, list admin.TeamList) error {
	if len(list.Teams) == 0 {
		_, err := fmt.Fprintln(out, "no teams")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TEAM\tFOLDER\tROBOTS\tRULES\tADMINISTRATORS")
	for _, t := range list.Teams {
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s\n", t.Name, cmp.Or(t.Folder, "(this node cannot read the team)"), len(t.Robots), len(t.Rules), joinOrDash(t.Admins))
	}
	return w.Flush()
}

func joinOrDash(names []string) string { return cmp.Or(strings.Join(names, ","), "-") }

// fetchTeam returns a team that the client may see.
func fetchTeam(ctx context.Context, mesh *client.Client, name string) (admin.Team, error) {
	list, err := mesh.Teams(ctx)
	if err != nil {
		return admin.Team{}, err
	}
	i := slices.IndexFunc(list.Teams, func(t admin.Team) bool { return t.Name == name })
	if i < 0 {
		return admin.Team{}, fmt.Errorf("there is no team %q that you may see", name)
	}
	return list.Teams[i], nil
}

func teamRemoveCommand() *cobra.Command {
	var r cli.Remote
	var confirm cli.Confirmation
	var asJSON bool
	c := &cobra.Command{
		Use:     "remove NAME",
		Aliases: []string{"rm"},
		Short:   "Remove a team with its rules and robots; its images stay",
		Args:    cli.OneArgument("name"),
		RunE: func(c *cobra.Command, args []string) error {
			if !confirm.Yes {
				team, err := fetchTeam(c.Context(), r.Client(), args[0])
				if err != nil {
					return err
				}
				if err := cli.CheckChange(c, func(mesh *client.Client) ([]string, error) {
					applied, err := mesh.RemoveTeam(c.Context(), team.Name)
					return applied.Warnings, err
				}); err != nil {
					return err
				}
				return confirm.StopWithPreview(c, asJSON, fmt.Sprintf("The team %s would be removed, with %s and %s. Its images would stay.",
					team.Name, cli.Pluralize(len(team.Rules), "rule"), cli.Pluralize(len(team.Robots), "robot")))
			}
			applied, err := r.Client().RemoveTeam(c.Context(), args[0])
			if err != nil {
				return err
			}
			return frame.ReportApplied(c, asJSON, applied, false)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, "remove the team, instead of showing a preview")
	return c
}
