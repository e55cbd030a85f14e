package servecmd

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/systemd"
	"github.com/flotilla-registry/flotilla/internal/spelling"
	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node"
)

// ConfigCommand returns the command config.
func ConfigCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "config",
		Short: "Check the settings of a node",
		Args:  cli.NoArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(configValidateCommand())
	return c
}

func configValidateCommand() *cobra.Command {
	var cfg node.Config
	var logs *cli.LogOptions
	var asJSON bool
	var v validation
	c := &cobra.Command{
		Use:   "validate [FILE]",
		Short: "Validate the settings that serve would use, and print those that are set",
		Long: `Validate the settings that flotilla serve would use, and print those that are set. The
command takes the flags of serve, and reads the same environment variables and the
configuration file given by --config or FILE. A FILE whose name ends in .env contains
lines such as FLOTILLA_ZONE=paris. Unknown settings and likely mistakes are errors.

The command also reads the files that the settings name, and checks the data directory
and the addresses. If FILE belongs to the systemd unit, it checks them as the unit's
user, with its variables and against its sandbox. It starts no node and changes no file.

For the settings of another machine, add --skip-files. A certificate that clients would
refuse is only a warning, because it works behind a proxy that does not verify it.
So is a mistake in the AWS_* variables, which only a mesh with a bucket reads.`,
		Example: `  flotilla config validate /etc/flotilla/flotilla.env`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 1 {
				return cli.NewUsageError(fmt.Errorf("flotilla config validate takes one file: %q", args[1]))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			isEnvFile := len(args) == 1 && cli.NormalizeKeyword(filepath.Ext(args[0])) == ".env"
			if isEnvFile {
				unit, err := loadEnvironment(args[0])
				if err != nil {
					return cli.NewUsageError(err)
				}
				v.unit = unit
			} else if len(args) == 1 {
				if err := c.Flags().Set("config", args[0]); err != nil {
					return err
				}
			}
			unknown, err := loadSettings(c.Flags())
			if err != nil {
				return err
			}
			// Unlike the environment, a node's own file is not shared with other programs.
			unknown = slices.DeleteFunc(unknown, func(u unknownSetting) bool { return u.mayBeForeign && !isEnvFile })
			for _, u := range unknown {
				fmt.Fprintln(c.ErrOrStderr(), u)
			}
			if len(unknown) > 1 && len(args) == 1 && !isEnvFile {
				fmt.Fprintln(c.ErrOrStderr(), "if this is the mesh's configuration document, validate it with --apply FILE")
			}
			if len(unknown) > 0 {
				return cli.NewUsageError(errors.New(cli.Pluralize(len(unknown), "unknown setting")))
			}
			mistakes, err := completeConfig(c.Flags(), &cfg, logs, io.Discard)
			if err != nil {
				return cli.NewUsageError(errors.Join(err, cfg.Check()))
			}
			if err := v.checkConfig(c, cfg, mistakes); err != nil {
				return cli.NewUsageError(err)
			}
			given := map[string]string{}
			c.Flags().VisitAll(func(f *pflag.Flag) {
				if f.Changed && f.Name != "json" && f.Name != "skip-files" && f.Name != "strict" {
					given[f.Name] = f.Value.String()
				}
			})
			return cli.PrintResult(c, asJSON, given, printSettings)
		},
	}
	logs = addServeFlags(c.Flags(), &cfg)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&v.skipFiles, "skip-files", false, "do not read the files that the settings name")
	c.Flags().BoolVar(&v.isStrict, "strict", true, "fail for likely mistakes, and if a node could not start on this machine")
	return c
}

// validation holds the options of config validate.
type validation struct {
	skipFiles, isStrict bool
	unit                systemd.Unit // the installed service, if it reads the file that is checked
}

// checkConfig returns an error for settings that cannot work. With --strict=false, a problem of this machine is a
// warning unless the node is known to run here.
func (v validation) checkConfig(c *cobra.Command, cfg node.Config, mistakes []error) error {
	isStrict := v.isStrict || cfg.Apply != ""
	if isStrict && len(mistakes) > 0 {
		return errors.Join(append(mistakes, cfg.Check())...)
	}
	for _, mistake := range mistakes {
		cli.Warnf(c, "%v", mistake)
	}
	err := cfg.Check()
	switch {
	case err != nil:
		return err
	case v.skipFiles:
		v.warnOfBucketVariables(c)
		return nil
	case v.unit != nil:
		isStrict = isStrict || os.Geteuid() == 0 // only root sees the files as the service does
		err = checkFilesAsService(cfg, v.unit)
	default:
		err = cfg.CheckFiles()
	}
	warnOfCertificateDefects(c, cfg)
	v.warnOfBucketVariables(c) // after checkFilesAsService, which switches to the service's user
	if err == nil {
		return nil
	}
	if isStrict {
		return fmt.Errorf("%w\nto validate the settings of another machine or user, add --skip-files", err)
	}
	cli.PrintWarnings(c, strings.Split(err.Error(), "\n"))
	return nil
}

// warnOfCertificateDefects only warns, even with --strict: such a certificate works behind a proxy that does
// not verify it.
func warnOfCertificateDefects(c *cobra.Command, cfg node.Config) {
	for _, line := range cfg.ListCertificateWarnings(time.Now()) {
		cli.Warnf(c, "--tls-cert: %s", line)
	}
}

// warnOfBucketVariables only warns, even with --strict: a node reads these variables only if its mesh has a bucket.
func (v validation) warnOfBucketVariables(c *cobra.Command) {
	const prefix = "the node could not read a bucket: "
	for _, mistake := range archive.ListVariableMistakes(!v.skipFiles) {
		cli.Warnf(c, prefix+"%v", explainPermissionError(mistake))
	}

	bundle := os.Getenv("AWS_CA_BUNDLE")
	if directive, isHidden := v.unit.IsHidden(bundle); isHidden {
		cli.Warnf(c, prefix+"AWS_CA_BUNDLE: the systemd unit hides %s with %s=; move the file to /etc/flotilla", bundle, directive)
	}
}

// trailingComment matches a value with a # after whitespace, outside quotes.
var trailingComment = regexp.MustCompile(`^([^"']|"[^"]*"|'[^']*')*\s#`)

// loadEnvFile reads KEY=VALUE lines from a file into the process environment. It rejects lines that
// systemd or "docker run --env-file" would skip or misread.
func loadEnvFile(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	switch {
	case bytes.IndexByte(text, 0) >= 0: // in UTF-16, each ASCII character has a zero byte
		return fmt.Errorf("%s is UTF-16, which systemd and docker do not read: save it as UTF-8", path)
	case bytes.HasPrefix(text, []byte("\uFEFFFLOTILLA_")):
		return fmt.Errorf("%s: line 1: systemd skips a setting after a byte-order mark: save the file without one", path)
	}
	n := 0
	for line := range strings.Lines(string(textfile.Normalize(text))) {
		n++
		if !utf8.ValidString(line) {
			return fmt.Errorf("%s: line %d is not UTF-8: save the file as UTF-8", path, n)
		}
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' || line[0] == ';' {
			continue
		}
		name, value, ok := strings.Cut(line, "=")
		name = strings.TrimSpace(name)
		if err := checkEnvName(name); ok && err != nil {
			return fmt.Errorf("%s: line %d: %w", path, n, err)
		}
		if trailingComment.MatchString(value) {
			return fmt.Errorf("%s: line %d: the comment would be part of the value; put it on a line of its own", path, n)
		}
		if !ok || os.Setenv(name, unquoteUnlessSetting(name, value)) != nil {
			return fmt.Errorf("%s: line %d: expected a line such as FLOTILLA_ZONE=paris", path, n)
		}
	}
	return nil
}

// unquoteUnlessSetting removes the quotes around a value, as systemd does. The flags remove those of their own variables.
func unquoteUnlessSetting(name, value string) string {
	if strings.HasPrefix(name, "FLOTILLA_") {
		return value
	}
	return systemd.Unquote(value)
}

// checkEnvName refuses a variable name that looks like a mistyped setting. Other names are allowed,
// because variables such as HTTPS_PROXY belong in the file too.
func checkEnvName(name string) error {
	if words := strings.Fields(name); len(words) > 1 {
		return fmt.Errorf("systemd and docker do not read %.60q; begin the line with the name of the variable, without export", name)
	}
	first, rest, _ := strings.Cut(name, "_")
	if first != "FLOTILLA" && spelling.Distance(strings.ToUpper(first), "FLOTILLA") <= 2 {
		return fmt.Errorf("unknown setting %.60q; did you mean %s?", name, cli.EnvVarName(rest))
	}
	return nil
}

// printSettings prints the given settings, sorted by name.
func printSettings(out io.Writer, given map[string]string) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, name := range slices.Sorted(maps.Keys(given)) {
		fmt.Fprintf(w, "%s\t%s\n", name, given[name])
	}
	fmt.Fprintln(w, "The settings are valid.")
	return w.Flush()
}
