package main

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"time"
)

// dayDuration is a flag value for a duration that also accepts days, such as 90d.
type dayDuration time.Duration

// Set implements pflag.Value.
func (d *dayDuration) Set(text string) error {
	const day = 24 * time.Hour
	number, inDays := strings.CutSuffix(text, "d")
	if n, err := strconv.ParseUint(number, 10, 64); inDays && err == nil && n <= uint64(math.MaxInt64/day) {
		*d = dayDuration(time.Duration(n) * day)
		return nil
	}
	v, err := time.ParseDuration(text)
	if err != nil {
		return errors.New("must be a duration such as 90d or 12h")
	}
	*d = dayDuration(v)
	return nil
}

// String implements pflag.Value. It returns "0" for zero, because the help omits that default.
func (d *dayDuration) String() string {
	if *d == 0 {
		return "0"
	}
	return time.Duration(*d).String()
}

// Type implements pflag.Value.
func (*dayDuration) Type() string { return "duration" }
