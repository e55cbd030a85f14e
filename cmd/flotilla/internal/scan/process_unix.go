//go:build unix

package scan

import (
	"os/exec"
	"syscall"
)

// killChildrenOnCancel gives cmd its own process group, so that a scanner behind a wrapper script ends too.
func killChildrenOnCancel(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}
