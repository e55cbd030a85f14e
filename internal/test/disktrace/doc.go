// Package disktrace lets a test see the syncs, renames and deletions that a function asks of the kernel, and make
// one fail. The code under test needs no hook, so the test also covers what a hook would replace.
//
//	disktrace.go        the checks
//	intercept_linux.go  intercepts the system calls of one thread with seccomp, which needs no privilege
//	intercept_other.go  skips the test on other systems
//
// A call reads "sync PATH", "rename FROM TO" or "remove PATH", with paths relative to a root. A change of a file's times
// is "touch PATH". Advice to drop a file from the page cache is "uncache PATH", and any other is "advise PATH".
// Patterns are those of path.Match. Calls of other goroutines are not seen.
package disktrace
