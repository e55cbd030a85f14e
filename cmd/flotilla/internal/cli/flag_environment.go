package cli

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// SetFlagsFromEnv sets each flag that is not on the command line from its FLOTILLA_ variable. If
// names is not nil, it sets only those flags.
func SetFlagsFromEnv(f *pflag.FlagSet, names []string) error {
	var errs []error
	f.VisitAll(func(flag *pflag.Flag) {
		name := EnvVarName(flag.Name)
		value, set := os.LookupEnv(name)
		if !set || IsFlagGiven(flag) || (names != nil && !slices.Contains(names, flag.Name)) {
			return
		}
		if IsLinkVariable(name + "=" + value) {
			return
		}
		value = trimQuotes(strings.TrimSpace(value))
		if value == "" && names == nil { // an empty variable counts as unset, so the config file can set the flag
			return
		}
		if err := f.Set(flag.Name, value); err != nil {
			errs = append(errs, NewUsageError(fmt.Errorf("%s: %w", name, err)))
		}
	})
	return errors.Join(errs...)
}

// linkVariable matches what Kubernetes sets for a service, and Docker for a linked container, whose name is flotilla or
// begins with that.
var linkVariable = regexp.MustCompile(`^FLOTILLA\w*?_(` +
	`SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT(_[0-9]+_(TCP|UDP|SCTP)\w*)?=|ENV_\w+=|NAME=/[^/]+/[^/]+$)`)

// IsLinkVariable reports whether Kubernetes or Docker has set a variable, which is given as NAME=VALUE.
func IsLinkVariable(variable string) bool { return linkVariable.MatchString(variable) }

// EnvVarName returns the name of the variable that sets a flag.
func EnvVarName(flag string) string {
	return "FLOTILLA_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// trimQuotes removes the quotes around a whole value. systemd and shells remove them, but "docker
// run --env-file" does not.
func trimQuotes(value string) string {
	for _, quote := range []string{`"`, `'`} {
		if inner, ok := strings.CutPrefix(value, quote); ok && len(inner) > 0 && strings.HasSuffix(inner, quote) {
			return strings.TrimSpace(inner[:len(inner)-1])
		}
	}
	return value
}
