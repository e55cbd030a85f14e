//go:build !linux || !(amd64 || arm64)

package disktrace

import (
	"syscall"
	"testing"
)

func intercept(t testing.TB, _ string, _ func() error, _ func(string) syscall.Errno) error {
	t.Skip("system calls are intercepted only on Linux with amd64 or arm64")
	return nil
}
