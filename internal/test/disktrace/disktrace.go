package disktrace

import (
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// Record returns the calls of operation, which must succeed.
func Record(t testing.TB, root string, operation func() error) (calls []string) {
	t.Helper()
	err := intercept(t, root, operation, func(call string) syscall.Errno {
		calls = append(calls, call)
		return 0
	})
	if err != nil {
		t.Fatal(err)
	}
	return calls
}

// ExpectOrder fails the test unless operation makes calls that match patterns in that order. Others may lie between.
func ExpectOrder(t testing.TB, root string, operation func() error, patterns ...string) {
	t.Helper()
	calls := Record(t, root, operation)
	rest := calls
	for i, pattern := range patterns {
		at := slices.IndexFunc(rest, func(call string) bool { return matches(pattern, call) })
		if at < 0 {
			t.Fatalf("no %q after %q in:\n%s", pattern, patterns[:i], strings.Join(calls, "\n"))
		}
		rest = rest[at+1:]
	}
}

// Fail returns the result of operation when the first call that matches pattern fails with errno. There must be one.
func Fail(t testing.TB, root, pattern string, errno syscall.Errno, operation func() error) error {
	t.Helper()
	hasFailed := false
	err := intercept(t, root, operation, func(call string) syscall.Errno {
		if hasFailed || !matches(pattern, call) {
			return 0
		}
		hasFailed = true
		return errno
	})
	if !hasFailed {
		t.Fatalf("no call matches %q; the result is %v", pattern, err)
	}
	return err
}

// ExpectFailure fails the test unless operation returns an error after an I/O error of the call that matches pattern.
func ExpectFailure(t testing.TB, root, pattern string, operation func() error) {
	t.Helper()
	if Fail(t, root, pattern, syscall.EIO, operation) == nil {
		t.Fatalf("the failure of %q is ignored", pattern)
	}
}

func matches(pattern, call string) bool {
	isMatch, _ := path.Match(pattern, call)
	return isMatch
}
