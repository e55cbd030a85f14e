//go:build !unix

package scan

import "os/exec"

// killChildrenOnCancel keeps the default, which kills only the process: these systems have no process groups to signal.
func killChildrenOnCancel(*exec.Cmd) {}
