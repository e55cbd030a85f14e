//go:build unix

package cli

import (
	"os"

	"golang.org/x/sys/unix"
)

// isTypedAtPrompt reports whether a person has entered the command, and sees its messages. An interactive shell gives
// each pipeline a process group of its own, whereas the commands of a script stay in the group of its shell.
func isTypedAtPrompt() bool {
	parentGroup, err := unix.Getpgid(os.Getppid())
	ownGroup, _ := unix.Getpgid(0)
	if err != nil || parentGroup == ownGroup {
		return false
	}
	// This fails unless standard error is the controlling terminal. Programs such as timeout make a group in the background.
	foreground, err := unix.IoctlGetInt(unix.Stderr, unix.TIOCGPGRP)
	return err == nil && foreground == ownGroup
}
