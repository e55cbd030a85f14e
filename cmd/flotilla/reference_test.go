package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/servecmd"
	"github.com/flotilla-registry/flotilla/deploy/test/reference"
)

func TestReferenceOfSettings(t *testing.T) {
	t.Parallel()
	table := reference.Header("flag", "variable", "default", "meaning")
	servecmd.ServeCommand("").Flags().VisitAll(func(f *pflag.Flag) {
		_, usage := pflag.UnquoteUsage(f)
		table += reference.Row(reference.Code("--"+f.Name), reference.Code(cli.EnvVarName(f.Name)), reference.Code(visibleDefault(f)), reference.Text(usage))
	})
	reference.Check(t, "../../docs/reference/settings.md", table)
}

func TestReferenceOfCommands(t *testing.T) {
	t.Parallel()
	root, remote := rootCommand(), new(cobra.Command)
	new(cli.Remote).AddFlags(remote)
	shared := []sharedFlags{
		{"[connection flags](#connection-flags)", remote.Flags()},
		{"[settings of a node](settings.md#all-settings)", servecmd.ServeCommand("").Flags()},
	}
	var page strings.Builder
	page.WriteString(renderCommandIndex(root) + "\n## Connection flags\n\n" + renderFlags(remote.Flags(), nil))
	walkCommands(root, func(_ string, c *cobra.Command) {
		if c != root && !isHiddenCommand(c) {
			page.WriteString(renderCommand(c) + renderFlags(c.Flags(), shared))
		}
	})
	reference.Check(t, "../../docs/reference/commands.md", page.String())
}

func isHiddenCommand(c *cobra.Command) bool {
	return c.Hidden || (c.HasParent() && isHiddenCommand(c.Parent()))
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
	if c.HasAvailableSubCommands() {
		for _, sub := range c.Commands() {
			if !sub.Hidden {
				text += "- " + linkCommand(sub) + ": " + reference.Text(sub.Short) + "\n"
			}
		}
		text += "\n"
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
			text += reference.Text(strings.TrimPrefix(block, "#### ")) + "\n" // cobra's own texts have headings
		}
	}
	return text
}

func fenceCode(lines string) string { return "```\n" + lines + "\n```\n\n" }

// sharedFlags are flags that the reference lists once, for all commands that have every one of them.
type sharedFlags struct {
	link  string
	flags *pflag.FlagSet
}

// renderFlags returns a table of the flags. It leaves out shared ones, unless the command describes them differently.
func renderFlags(flags *pflag.FlagSet, shared []sharedFlags) (text string) {
	isListed := map[string]bool{}
	for _, s := range shared {
		hasAll := true
		s.flags.VisitAll(func(f *pflag.Flag) { hasAll = hasAll && flags.Lookup(f.Name) != nil })
		if hasAll {
			s.flags.VisitAll(func(f *pflag.Flag) { isListed[renderFlag(f)] = true })
			text += "Takes the " + s.link + ".\n\n"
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
