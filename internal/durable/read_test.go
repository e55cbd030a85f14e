package durable

import (
	"io"
	"io/fs"
	"syscall"
	"testing"
)

func TestReadErrors(t *testing.T) {
	for cause, want := range map[error]struct{ isDamage, isReadFailure bool }{
		io.ErrUnexpectedEOF: {true, false}, syscall.ENOENT: {true, false}, syscall.ENOTDIR: {true, false}, syscall.EISDIR: {true, false},
		syscall.EIO: {false, true}, syscall.ESTALE: {false, true}, syscall.ETIMEDOUT: {false, true},
		fs.ErrPermission: {}, syscall.EMFILE: {}, syscall.ENOSPC: {},
		syscall.EAGAIN: {}, syscall.ENFILE: {}, syscall.ENOMEM: {}, syscall.EROFS: {}, syscall.EDQUOT: {},
	} {
		err := &fs.PathError{Op: "read", Path: "x", Err: cause}
		if IsDamage(err) != want.isDamage || IsReadFailure(err) != want.isReadFailure {
			t.Errorf("%v: damage %v, read failure %v", cause, IsDamage(err), IsReadFailure(err))
		}
	}
}

func TestOnlyReadFailuresAreRetried(t *testing.T) {
	for _, results := range [][]error{{nil}, {syscall.ENOENT}, {syscall.EIO, nil}, {syscall.EIO, syscall.EIO, syscall.ESTALE}} {
		reads := 0
		err := RetryRead(func() error {
			reads++
			return results[min(reads, len(results))-1]
		})
		if reads != len(results) || err != results[reads-1] || IsDamage(err) != (err == syscall.ENOENT) {
			t.Errorf("%v: %v after %d reads", results, err, reads)
		}
	}
}
