package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

// DataFlag is the value of --data. As with other flags, the last value wins. The flag remembers a
// directory that lost, because the operator may believe that both disks are in use.
type DataFlag struct {
	Dir     *string
	isSet   bool
	ignored string
}

// Mistakes returns an error if the flag was given with two directories.
func (f *DataFlag) Mistakes() []error {
	if f.ignored == "" {
		return nil
	}
	return []error{fmt.Errorf("--data %s is ignored: a node has only one data directory, and uses %s; combine several disks with LVM or RAID, or run one node for each disk", f.ignored, *f.Dir)}
}

// Set implements pflag.Value.
func (f *DataFlag) Set(dir string) error {
	if f.isSet && dir != *f.Dir {
		f.ignored = *f.Dir
	}
	*f.Dir, f.isSet = dir, true
	return nil
}

// String implements pflag.Value.
func (f *DataFlag) String() string { return *f.Dir }

// Type implements pflag.Value.
func (*DataFlag) Type() string { return "string" }

// AddDataFlag adds --data to a command that has no log of its own, with a PreRun that prints the warning.
func AddDataFlag(c *cobra.Command, dir *string, usage string) {
	f := &DataFlag{Dir: dir}
	c.Flags().Var(f, "data", usage)
	c.PreRun = func(c *cobra.Command, _ []string) {
		for _, mistake := range f.Mistakes() {
			Warnf(c, "%v", mistake)
		}
	}
}
