package durable

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"syscall"
)

// readAttempts is how often RetryRead tries. Network storage and flash cards fail single reads.
const readAttempts = 3

// IsDamage reports whether err, from reading stored data, proves a fault of that data: it is missing, or its
// reader has rejected the bytes. No other error of the operating system does.
func IsDamage(err error) bool {
	isMissing := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, syscall.EISDIR)
	isSystemError := errors.As(err, new(syscall.Errno)) || errors.Is(err, fs.ErrPermission)
	return err != nil && (isMissing || !isSystemError)
}

// IsReadFailure reports whether the storage has failed to deliver data, as with EIO or ESTALE. The data may be whole,
// and the next read may succeed. A disk that is full, read-only, locked or forbidden is no such failure, and neither is a
// lack of memory or file descriptors.
func IsReadFailure(err error) bool {
	otherCauses := []error{fs.ErrPermission, syscall.EAGAIN, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM}
	hasOtherCause := slices.ContainsFunc(otherCauses, func(cause error) bool { return errors.Is(err, cause) })
	return err != nil && !IsDamage(err) && !IsUnwritable(err) && !hasOtherCause
}

// RetryRead calls read until its result is no read failure, or a few attempts have failed.
func RetryRead(read func() error) (err error) {
	for range readAttempts {
		if err = read(); !IsReadFailure(err) {
			break
		}
	}
	return err
}

// ReadFile is os.ReadFile with RetryRead.
func ReadFile(name string) (b []byte, err error) {
	err = RetryRead(func() (err error) {
		b, err = os.ReadFile(name)
		return err
	})
	return b, err
}
