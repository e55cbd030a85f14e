package cli

import (
	"errors"
	"time"

	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/api/settings"
)

// DayDuration is a flag value for a duration that also accepts days, such as 90d, 1.5d or 1d12h.
type DayDuration time.Duration

// AddDurationFlag adds a flag that sets *d, and starts with the given default.
func AddDurationFlag(f *pflag.FlagSet, d *time.Duration, name string, initial time.Duration, usage string) {
	*d = initial
	f.Var((*DayDuration)(d), name, usage)
}

// Set implements pflag.Value.
func (d *DayDuration) Set(text string) error {
	v, err := settings.ParseDuration(text)
	if err != nil {
		return errors.New("must be a duration such as 90d or 12h")
	}
	*d = DayDuration(v)
	return nil
}

// String implements pflag.Value. It returns "0" for zero, because the help omits that default.
func (d *DayDuration) String() string {
	if *d == 0 {
		return "0"
	}
	return time.Duration(*d).String()
}

// Type implements pflag.Value.
func (*DayDuration) Type() string { return "duration" }
