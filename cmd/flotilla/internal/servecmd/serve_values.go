package servecmd

import (
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// lenientValue wraps a flag value, and accepts the forms in which people and their tools write
// settings. It takes an empty string as the default, because scripts often pass on a variable that
// is not set.
type lenientValue struct {
	pflag.Value
	defaultText string
	text        string // the value as it was given
}

// makeFlagsLenient wraps every flag in a lenientValue. List flags are left alone.
func makeFlagsLenient(f *pflag.FlagSet) {
	f.VisitAll(func(flag *pflag.Flag) {
		if _, list := flag.Value.(pflag.SliceValue); !list {
			flag.Value = &lenientValue{Value: flag.Value, defaultText: flag.Value.String()}
		}
	})
}

// Set implements pflag.Value.
func (s *lenientValue) Set(text string) error {
	s.text = strings.TrimSpace(text)
	if s.text == "" {
		s.text = s.defaultText
	}
	err := s.Value.Set(toFlagSyntax(s.Type(), s.text))
	switch kind := s.Type(); {
	case err == nil:
		return nil
	case kind == "duration":
		return fmt.Errorf("%q is not a duration such as 15m or 1d", s.text)
	case kind == "bool":
		return fmt.Errorf("%q is neither true nor false", s.text)
	case kind == "int", kind == "int64":
		return fmt.Errorf("%q is not a whole number", s.text)
	}
	return err
}

// exponentForm matches a number such as 2e+06, which is how Helm prints a large integer.
var exponentForm = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?[eE]\+?[0-9]{1,2}$`)

// toFlagSyntax rewrites a lenient spelling, such as "yes" or "30d", in the syntax that a flag of the given
// type parses. Any other text is returned unchanged.
func toFlagSyntax(flagType, text string) string {
	switch flagType {
	case "bool":
		switch strings.ToLower(text) {
		case "true", "yes", "y", "on":
			return "true"
		case "false", "no", "n", "off":
			return "false"
		}
	case "duration":
		var d cli.DayDuration
		if d.Set(text) == nil {
			return time.Duration(d).String()
		}
	case "int", "int64":
		if exponentForm.MatchString(text) {
			n, _ := new(big.Rat).SetString(text)
			return n.RatString()
		}
	}
	return text
}

// findOctalNumbers returns an error for each integer flag whose value is changed by a leading zero. Released
// versions read such a number as octal, so the node still does, for compatibility.
func findOctalNumbers(f *pflag.FlagSet) (mistakes []error) {
	f.VisitAll(func(flag *pflag.Flag) {
		value, ok := flag.Value.(*lenientValue)
		if !ok || !strings.HasPrefix(value.Type(), "int") {
			return
		}
		if decimal, err := strconv.ParseInt(value.text, 10, 64); err == nil && fmt.Sprint(decimal) != value.String() {
			mistakes = append(mistakes, fmt.Errorf("--%s %s: the leading zero makes this the octal number for %s; write %[3]s or %d", flag.Name, value.text, value.String(), decimal))
		}
	})
	return mistakes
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
