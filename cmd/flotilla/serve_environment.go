package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
)

// setFlagsFromEnv sets each flag that is not on the command line from its FLOTILLA_ variable. If
// names is not nil, it sets only those flags. See findUnknownEnvVars for variables that match no
// flag.
func setFlagsFromEnv(f *pflag.FlagSet, names []string) error {
	var errs []error
	f.VisitAll(func(flag *pflag.Flag) {
		name := envVarName(flag.Name)
		value, set := os.LookupEnv(name)
		if !set || flag.Changed || names != nil && !slices.Contains(names, flag.Name) {
			return
		}
		value = trimQuotes(strings.TrimSpace(value))
		if value == "" && names == nil { // an empty variable counts as unset, so the config file can set the flag
			return
		}
		if err := f.Set(flag.Name, value); err != nil {
			errs = append(errs, usageError{fmt.Errorf("%s: %w", name, err)})
		}
	})
	return errors.Join(errs...)
}

func envVarName(flag string) string {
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

// lenientValue wraps a flag value. It trims whitespace, and takes an empty string as the default,
// because scripts often pass on a variable that is not set.
type lenientValue struct {
	pflag.Value
	defaultText string
}

// makeFlagsLenient wraps every flag in a lenientValue. List flags are left alone.
func makeFlagsLenient(f *pflag.FlagSet) {
	f.VisitAll(func(flag *pflag.Flag) {
		if _, list := flag.Value.(pflag.SliceValue); !list {
			flag.Value = lenientValue{flag.Value, flag.Value.String()}
		}
	})
}

// Set implements pflag.Value.
func (s lenientValue) Set(text string) error {
	if text = strings.TrimSpace(text); text == "" {
		text = s.defaultText
	}
	err := s.Value.Set(text)
	var number *strconv.NumError
	switch kind := s.Type(); {
	case err == nil:
		return nil
	case kind == "duration":
		return fmt.Errorf("%q is not a duration such as 15m", text)
	case kind == "bool":
		return fmt.Errorf("%q is neither true nor false", text)
	case errors.As(err, &number):
		return fmt.Errorf("%q is not a whole number", text)
	}
	return err
}

// negatedBool is a boolean flag value that stores its opposite, such as --web for Config.NoWeb.
type negatedBool struct{ setting *bool }

// Set implements pflag.Value.
func (n negatedBool) Set(text string) error {
	on, err := strconv.ParseBool(text)
	if err == nil {
		*n.setting = !on
	}
	return err
}

// String implements pflag.Value.
func (n negatedBool) String() string { return strconv.FormatBool(n.setting == nil || !*n.setting) }

// Type implements pflag.Value.
func (negatedBool) Type() string { return "bool" }
