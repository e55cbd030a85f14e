package accesscmd

import (
	"errors"
	"io"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

func teamRulesCommand() *cobra.Command {
	c := &cobra.Command{Use: "rules", Short: "Print or replace the rules of a team", Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(teamRulesGetCommand(), teamRulesSetCommand())
	return c
}

func teamRulesGetCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "get TEAM",
		Short: "Print the rules of a team, in the format of flotilla team rules set",
		Args:  cli.OneArgument("team"),
		RunE: func(c *cobra.Command, args []string) error {
			team, err := fetchTeam(c.Context(), r.Client(), args[0])
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, admin.TeamRules{Rules: append([]admin.TeamRule{}, team.Rules...), Revision: team.Revision}, printTeamRules)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func printTeamRules(out io.Writer, rules admin.TeamRules) error {
	encoder := yaml.NewEncoder(out)
	encoder.SetIndent(2)
	return errors.Join(encoder.Encode(rules), encoder.Close())
}

func teamRulesSetCommand() *cobra.Command {
	var r cli.Remote
	var file string
	var isDryRun, asJSON bool
	c := &cobra.Command{
		Use:   "set TEAM -f FILE",
		Short: "Replace the rules of a team, and print the changes",
		Long: `Replace the rules of a team, and print the changes. "rules: []" removes all rules.

    rules:                          # the first rule that matches account and repository decides
      - who: [shop+ci, group:shop]  # also name patterns, and team:NAME for all robots of a team
        repositories: ["shop/**"]   # only in the team's folder
        allow: [pull, push, list]   # also delete

A file from flotilla team rules get has a revision. It is refused if the team has changed
since, so that no change is lost.`,
		Args: cli.OneArgument("team"),
		RunE: func(c *cobra.Command, args []string) error {
			document, err := loadDocument(c, file)
			if err != nil {
				return err
			}
			rules, err := parseTeamRules(document)
			if err != nil {
				return err
			}
			applied, err := r.Client().SetTeamRules(c.Context(), args[0], rules, isDryRun)
			if err != nil {
				return err
			}
			return frame.ReportApplied(c, asJSON, applied, isDryRun)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVarP(&file, "file", "f", "", "the rules in YAML or JSON; - reads standard input")
	c.Flags().BoolVar(&isDryRun, "dry-run", false, "print what would change, and change nothing")
	return c
}

// parseTeamRules parses a document with a team's rules. It refuses unknown fields, because a misspelt field
// would silently change a rule.
func parseTeamRules(document []byte) (rules admin.TeamRules, err error) {
	src, err := settings.Parse(document)
	if err != nil {
		return rules, err
	}
	var revision int
	if err := src.Decode(map[string]any{"rules": &rules.Rules, "revision": &revision}); err != nil {
		return rules, err
	}
	if revision < 0 {
		return rules, errors.New("the revision cannot be negative")
	}
	rules.Revision = uint64(revision)
	return rules, nil
}
