//go:build unix

package cli

import (
	"os"

	"golang.org/x/sys/unix"
)

// openTerminalIfTyped returns the terminal at whose prompt the command was entered, or nil. An interactive shell gives
// each pipeline a process group of its own, whereas the commands of a script stay in the group of its shell.
func openTerminalIfTyped() *os.File {
	parentGroup, err := unix.Getpgid(os.Getppid())
	ownGroup, _ := unix.Getpgid(0)
	if err != nil || parentGroup == ownGroup {
		return nil
	}
	// This fails unless standard error is the controlling terminal. Programs such as timeout make a group in the background.
	foreground, err := unix.IoctlGetInt(unix.Stderr, unix.TIOCGPGRP)
	if err != nil || foreground != ownGroup {
		return nil
	}
	terminal, _ := os.Open("/dev/tty")
	return terminal
}
