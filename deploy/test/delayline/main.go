//go:build linux

// Command delayline joins two tap devices, and delays each frame between them. It needs no netem in the kernel. The kernel
// hands it TCP's segments of up to 64 KiB uncut, so a gigabit takes a small part of a core.
//
//	delayline DEVICE DEVICE ONE-WAY-DELAY
package main

import (
	"bytes"
	"fmt"
	"log"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	maxFrameSize      = 128 << 10
	maxFramesInFlight = 1 << 16
)

type frame struct {
	data []byte
	due  time.Time
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: delayline DEVICE DEVICE ONE-WAY-DELAY")
	}
	delay, err := time.ParseDuration(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}

	var taps [2]*os.File
	for i, name := range os.Args[1:3] {
		taps[i], err = openTap(name)
		if err != nil {
			log.Fatalf("open %s: %v", name, err)
		}
	}

	failed := make(chan error)
	go func() { failed <- forwardFrames(taps[0], taps[1], delay) }()
	go func() { failed <- forwardFrames(taps[1], taps[0], delay) }()
	log.Fatal(<-failed)
}

// openTap attaches to a tap device. Each frame begins with a virtio header, which carries its offloads to the other device.
func openTap(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)

	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, err
	}
	if err := unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// forwardFrames writes each frame of from to to after delay, until a read fails.
func forwardFrames(to, from *os.File, delay time.Duration) error {
	inFlight := make(chan frame, maxFramesInFlight)
	defer close(inFlight)
	go func() {
		for f := range inFlight {
			time.Sleep(time.Until(f.due))
			_, _ = to.Write(f.data) // a device that is down loses its frames
		}
	}()

	buf := make([]byte, maxFrameSize)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return fmt.Errorf("forward a frame: %w", err)
		}
		inFlight <- frame{bytes.Clone(buf[:n]), time.Now().Add(delay)}
	}
}
