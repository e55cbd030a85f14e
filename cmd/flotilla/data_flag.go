package main

import "fmt"

// dataFlag is the value of --data. It refuses a second directory: with an ordinary flag the last
// one would silently win, while the operator believes that both disks are in use.
type dataFlag struct {
	dir   *string
	isSet bool
}

// Set implements pflag.Value.
func (f *dataFlag) Set(dir string) error {
	if f.isSet && dir != *f.dir {
		return fmt.Errorf("it is already set to %q, and a node has only one data directory; combine several disks with LVM or RAID, or run one node for each disk", *f.dir)
	}
	*f.dir, f.isSet = dir, true
	return nil
}

// String implements pflag.Value.
func (f *dataFlag) String() string { return *f.dir }

// Type implements pflag.Value.
func (*dataFlag) Type() string { return "string" }
