//go:build unix

package main

import (
	"fmt"
	"os"
	"syscall"
)

// switchToDirOwner makes a process that runs as root continue as the owner of dir. The service runs
// as that user, and could not read files that root creates there.
func switchToDirOwner(dir string) error {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return nil // the command itself reports a missing directory
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || owner.Uid == 0 {
		return nil
	}
	for _, err := range []error{syscall.Setgroups(nil), syscall.Setgid(int(owner.Gid)), syscall.Setuid(int(owner.Uid))} {
		if err != nil {
			return fmt.Errorf("switch to the owner of %s: %w", dir, err)
		}
	}
	return nil
}
