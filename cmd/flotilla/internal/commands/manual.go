package commands

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/buildinfo"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// manualCommand writes the man pages that packages install. They are generated from the --help
// texts, so the two cannot disagree.
func manualCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "manual DIRECTORY",
		Short:  "Write a man page for each command into a directory",
		Hidden: true,
		Args:   cli.OneArgument("directory"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}
			return writeManPages(c.Root(), args[0], buildinfo.Parse(debug.ReadBuildInfo()))
		},
	}
}

// writeManPages writes the man page of a command and of all its subcommands.
func writeManPages(c *cobra.Command, folder string, b buildinfo.Info) error {
	file := filepath.Join(folder, manPageName(c)+".1")
	if err := os.WriteFile(file, []byte(renderManPage(c, b)), 0o644); err != nil {
		return err
	}
	for _, sub := range c.Commands() {
		if !sub.IsAvailableCommand() {
			continue
		}
		if err := writeManPages(sub, folder, b); err != nil {
			return err
		}
	}
	return nil
}

func manPageName(c *cobra.Command) string { return strings.ReplaceAll(c.CommandPath(), " ", "-") }

// renderManPage returns the page of one command in man(7) macros.
func renderManPage(c *cobra.Command, b buildinfo.Info) string {
	var out strings.Builder
	fmt.Fprintf(&out, ".TH %s 1 %q %q\n", escapeRoff(strings.ToUpper(manPageName(c))), b.Date, "flotilla "+b.Version)
	fmt.Fprintf(&out, ".SH NAME\n%s \\- %s\n", escapeRoff(manPageName(c)), escapeRoff(c.Short))
	fmt.Fprintf(&out, ".SH SYNOPSIS\n.B %s\n", escapeRoff(c.UseLine()))
	text := c.Long
	if text == "" {
		text = c.Short + "."
	}
	fmt.Fprintf(&out, ".SH DESCRIPTION\n%s", formatRoffText(text))
	writeManSubcommands(&out, c)
	c.InitDefaultHelpFlag()
	if c.LocalFlags().HasAvailableFlags() {
		out.WriteString(".SH OPTIONS\n")
		c.LocalFlags().VisitAll(func(f *pflag.Flag) { writeManFlag(&out, f) })
	}
	if c.HasParent() {
		fmt.Fprintf(&out, ".SH SEE ALSO\n.BR %s (1)\n", escapeRoff(manPageName(c.Parent())))
	}
	return out.String()
}

func writeManSubcommands(out *strings.Builder, c *cobra.Command) {
	if !c.HasAvailableSubCommands() {
		return
	}
	out.WriteString(".SH COMMANDS\n")
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() {
			fmt.Fprintf(out, ".TP\n.BR %s (1)\n%s\n", escapeRoff(manPageName(sub)), escapeRoff(sub.Short))
		}
	}
}

func writeManFlag(out *strings.Builder, f *pflag.Flag) {
	if f.Hidden {
		return
	}
	kind, usage := pflag.UnquoteUsage(f)
	name := "--" + f.Name
	if f.Shorthand != "" {
		name = "-" + f.Shorthand + ", " + name
	}
	fmt.Fprintf(out, ".TP\n\\fB%s\\fR", escapeRoff(name))
	if kind != "" {
		fmt.Fprintf(out, " \\fI%s\\fR", escapeRoff(kind))
	}
	if value := visibleDefault(f); value != "" {
		usage += " (default " + value + ")"
	}
	fmt.Fprintf(out, "\n%s\n", escapeRoff(usage))
}

// visibleDefault returns the default of a flag, or "" for a zero value, which --help omits too.
func visibleDefault(f *pflag.Flag) string {
	switch f.DefValue {
	case "0", "0s", "false", "[]":
		return ""
	}
	return f.DefValue
}

// formatRoffText converts a help text to roff. Indented lines are examples, and are not reflowed.
func formatRoffText(text string) string {
	var out strings.Builder
	example := false
	for line := range strings.Lines(text) {
		line = strings.TrimRight(line, "\n")
		if indented := strings.HasPrefix(line, "  ") || strings.HasPrefix(line, "\t"); indented != example && line != "" {
			out.WriteString(map[bool]string{true: ".nf\n", false: ".fi\n"}[indented])
			example = indented
		}
		if line == "" {
			out.WriteString(".PP\n")
			continue
		}
		out.WriteString(escapeRoff(line) + "\n")
	}
	if example {
		out.WriteString(".fi\n")
	}
	return out.String()
}

// escapeRoff escapes backslashes, hyphens and a leading control character for roff. Unescaped hyphens would
// be rendered in a form that cannot be pasted into a shell.
func escapeRoff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "\n", " ").Replace(text)
	if strings.HasPrefix(text, ".") || strings.HasPrefix(text, "'") {
		text = `\&` + text
	}
	return text
}
