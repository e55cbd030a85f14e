//go:build !linux

package rig

import (
	"errors"
	"os"
)

var errLinux = errors.New("faults are made with what Linux has")

// Enter needs Linux.
func Enter() (in bool, code int, err error) { return false, 0, errLinux }

func shutdown(string) error            { return errLinux }
func freeze(string, bool) error        { return errLinux }
func allocate(*os.File, int64) error   { return errLinux }
func openTun(string) (*os.File, error) { return nil, errLinux }
func mayMount() bool                   { return false }
