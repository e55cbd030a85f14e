package commands

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/servecmd"
	"github.com/flotilla-registry/flotilla/internal/test/reference"
)

func TestReferenceOfSettings(t *testing.T) {
	t.Parallel()
	table := reference.Header("flag", "variable", "default", "meaning")
	servecmd.ServeCommand("").Flags().VisitAll(func(f *pflag.Flag) {
		_, usage := pflag.UnquoteUsage(f)
		table += reference.Row(reference.Code("--"+f.Name), reference.Code(cli.EnvVarName(f.Name)), reference.Code(visibleDefault(f)), reference.Text(usage))
	})
	reference.Check(t, "../../../../docs/reference/settings.md", table)
}

func TestReferenceOfCommands(t *testing.T) {
	t.Parallel()
	root, remote := Root(), new(cobra.Command)
	new(cli.Remote).AddFlags(remote)
	shared := []sharedFlags{
		{flags: remote.Flags()},
		{flags: servecmd.ServeCommand("").Flags(), note: "Takes the [settings of a node](settings.md#all-settings).\n\n"},
	}
	var sections strings.Builder
	var withoutJSON, withoutConnection []string
	clitest.WalkCommands(root, func(path string, c *cobra.Command) {
		if c == root || isHiddenCommand(c) || isShellCompletion(c) {
			return
		}
		sections.WriteString(renderCommand(c) + renderFlags(c.Flags(), shared))
		if isCommandGroup(c) {
			return
		}
		if c.Flags().Lookup("json") == nil {
			withoutJSON = append(withoutJSON, path)
		}
		if !hasAllFlags(c.Flags(), remote.Flags()) {
			withoutConnection = append(withoutConnection, path)
		}
	})
	page := renderCommandIndex(root)
	page += "\nEvery command prints its result as JSON with `--json`, except " + reference.Code(withoutJSON...) + ".\n\n"
	page += "## Connection flags\n\nEvery command takes these flags, except " + reference.Code(withoutConnection...) + ".\n\n"
	page += renderFlags(remote.Flags(), nil)
	reference.Check(t, "../../../../docs/reference/commands.md", page+sections.String())
}

func isHiddenCommand(c *cobra.Command) bool {
	return c.Hidden || (c.HasParent() && isHiddenCommand(c.Parent()))
}

// isShellCompletion reports whether c is one of cobra's commands for a shell, which have no section of their own.
func isShellCompletion(c *cobra.Command) bool {
	return c.HasParent() && c.Parent().Name() == "completion"
}

// isCommandGroup reports whether c only leads to other sections.
func isCommandGroup(c *cobra.Command) bool {
	return len(linkSubcommands(c)) > 0 && !c.HasAvailableFlags()
}

func linkSubcommands(c *cobra.Command) (links []string) {
	for _, sub := range c.Commands() {
		if !sub.Hidden && !isShellCompletion(sub) {
			links = append(links, linkCommand(sub))
		}
	}
	return links
}

func linkCommand(c *cobra.Command) string {
	return fmt.Sprintf("[%s](#%s)", c.Name(), manPageName(c))
}

func renderCommandIndex(root *cobra.Command) string {
	table := reference.Header("topic", "commands")
	for _, group := range append(root.Groups(), &cobra.Group{Title: "Others:"}) {
		var links []string
		for _, c := range root.Commands() {
			if c.GroupID == group.ID && !c.Hidden {
				links = append(links, linkCommand(c))
			}
		}
		table += reference.Row(strings.TrimSuffix(group.Title, ":"), strings.Join(links, ", "))
	}
	return table
}

// renderCommand returns the section of a command, without its flags.
func renderCommand(c *cobra.Command) string {
	text := "## " + c.CommandPath() + "\n\n"
	if !c.HasAvailableSubCommands() || c.HasAvailableFlags() {
		text += fenceCode(c.UseLine())
	}
	text += renderHelpText(cmp.Or(c.Long, c.Short+"."))
	if len(c.Aliases) > 0 {
		text += "Other name: " + reference.Code(c.Aliases...) + ".\n\n"
	}
	if c.HasExample() {
		text += renderHelpText(c.Example)
	}
	if links := linkSubcommands(c); len(links) > 0 {
		text += "Subcommands: " + strings.Join(links, ", ") + ".\n\n"
	}
	return text
}

// helpBlock matches a run of indented lines, which are an example or a table, or a run of prose.
var helpBlock = regexp.MustCompile(`(?m)(^[ \t].*\n)+|(^\S.*\n)+`)

func renderHelpText(help string) (text string) {
	for _, block := range helpBlock.FindAllString(help+"\n", -1) {
		if block[0] == ' ' || block[0] == '\t' {
			text += fenceCode(strings.Trim(strings.NewReplacer("\n  ", "\n", "\n\t", "\n").Replace("\n"+block), "\n"))
		} else {
			text += reference.Text(block) + "\n"
		}
	}
	return text
}

func fenceCode(lines string) string { return "```\n" + lines + "\n```\n\n" }

// sharedFlags are flags that the reference lists once, for all commands that have every one of them.
type sharedFlags struct {
	flags *pflag.FlagSet
	note  string // stands in place of the flags in a command's section
}

func hasAllFlags(flags, wanted *pflag.FlagSet) bool {
	hasAll := true
	wanted.VisitAll(func(f *pflag.Flag) { hasAll = hasAll && flags.Lookup(f.Name) != nil })
	return hasAll
}

// renderFlags returns a table of the flags. It leaves out --json and shared ones, unless the command describes them differently.
func renderFlags(flags *pflag.FlagSet, shared []sharedFlags) (text string) {
	jsonRow := reference.Row(reference.Code("--json"), "print the result as JSON")
	isListed := map[string]bool{jsonRow: true}
	for _, s := range shared {
		if hasAllFlags(flags, s.flags) {
			s.flags.VisitAll(func(f *pflag.Flag) { isListed[renderFlag(f)] = true })
			text += s.note
		}
	}
	rows := ""
	flags.VisitAll(func(f *pflag.Flag) {
		if row := renderFlag(f); !f.Hidden && !isListed[row] {
			rows += row
		}
	})
	if rows == "" {
		return text
	}
	return reference.Header("flag", "meaning") + rows + "\n" + text
}

func renderFlag(f *pflag.Flag) string {
	kind, usage := pflag.UnquoteUsage(f)
	names, meaning := []string{strings.TrimSpace("--" + f.Name + " " + kind)}, reference.Text(usage)
	if f.Shorthand != "" {
		names = append(names, "-"+f.Shorthand)
	}
	if value := visibleDefault(f); value != "" {
		meaning += " (default " + reference.Code(value) + ")"
	}
	return reference.Row(reference.Code(names...), meaning)
}
