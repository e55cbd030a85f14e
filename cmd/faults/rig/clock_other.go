//go:build !(linux && amd64)

package rig

import (
	"errors"
	"os/exec"
	"time"
)

func clockLacks() string {
	return "the code that steps a process's clock is written for Linux on amd64"
}

// SetClock steps the node's wall clock, where it can.
func (n *Node) SetClock(time.Duration) error { return errors.New(clockLacks()) }

// Age makes the node's process older than it is, where it can.
func (n *Node) Age(time.Duration) error { return errors.New(clockLacks()) }

// Leap sets both clocks of a process ahead, where it can.
func Leap(int, time.Duration) error { return errors.New(clockLacks()) }

// LeapAndStop is like Leap, but leaves the process stopped.
func LeapAndStop(int, time.Duration) error { return errors.New(clockLacks()) }

// SetWallClock sets the wall clock of a process ahead, where it can.
func SetWallClock(int, time.Duration) error { return errors.New(clockLacks()) }

// RunWithWallClock runs a program whose wall clock is ahead, where it can.
func RunWithWallClock(*exec.Cmd, time.Duration) error { return errors.New(clockLacks()) }

type clocks struct{}
