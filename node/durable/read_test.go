package durable

import (
	"io"
	"io/fs"
	"syscall"
	"testing"
)

func TestReadErrors(t *testing.T) {
	for cause, want := range map[error]struct{ isDamage, isReadFailure bool }{
		io.ErrUnexpectedEOF: {true, false}, syscall.ENOENT: {true, false},
		syscall.EIO: {false, true}, syscall.ESTALE: {false, true}, syscall.ETIMEDOUT: {false, true},
		fs.ErrPermission: {}, syscall.EMFILE: {}, syscall.ENOSPC: {},
	} {
		err := &fs.PathError{Op: "read", Path: "x", Err: cause}
		if IsDamage(err) != want.isDamage || IsReadFailure(err) != want.isReadFailure {
			t.Errorf("%v: damage %v, read failure %v", cause, IsDamage(err), IsReadFailure(err))
		}
	}
}
