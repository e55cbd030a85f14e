package main

import (
	"fmt"

	"github.com/spf13/cobra"
)

// dataFlag is the value of --data. As with other flags, the last value wins. The flag remembers a
// directory that lost, because the operator may believe that both disks are in use.
type dataFlag struct {
	dir     *string
	isSet   bool
	ignored string
}

// mistakes returns an error if the flag was given with two directories.
func (f *dataFlag) mistakes() []error {
	if f.ignored == "" {
		return nil
	}
	return []error{fmt.Errorf("--data %s is ignored: a node has only one data directory, and uses %s; combine several disks with LVM or RAID, or run one node for each disk", f.ignored, *f.dir)}
}

// Set implements pflag.Value.
func (f *dataFlag) Set(dir string) error {
	if f.isSet && dir != *f.dir {
		f.ignored = *f.dir
	}
	*f.dir, f.isSet = dir, true
	return nil
}

// String implements pflag.Value.
func (f *dataFlag) String() string { return *f.dir }

// Type implements pflag.Value.
func (*dataFlag) Type() string { return "string" }

// addDataFlag adds --data to a command that has no log of its own, with a PreRun that prints the warning.
func addDataFlag(c *cobra.Command, dir *string, usage string) {
	f := &dataFlag{dir: dir}
	c.Flags().Var(f, "data", usage)
	c.PreRun = func(c *cobra.Command, _ []string) {
		for _, mistake := range f.mistakes() {
			warnf(c, "%v", mistake)
		}
	}
}
