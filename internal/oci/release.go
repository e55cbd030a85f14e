package oci

import "fmt"

// DescribeLevel names the first version that has a feature level, for the errors of operations that need it.
// The result completes "all members must run".
func DescribeLevel(level uint32) string {
	for _, release := range []struct {
		version string
		level   uint32
	}{{"0.1.0", 4}, {"0.2.0", 6}, {"0.3.0", 7}, {"0.4.0", 8}, {"0.5.0", 9}, {"0.7.0", 10}, {"0.8.0", 11}, {"0.9.0", 12}} {
		if level <= release.level {
			return fmt.Sprintf("version %s or later, at feature level %d", release.version, level)
		}
	}
	return fmt.Sprintf("a later version than this one, at feature level %d", level)
}
