package main

import (
	"net"
	"time"
)

// serveDelayed forwards connections from listen to target, and delays each direction by half of
// roundTrip. It runs until the process ends.
func serveDelayed(listen, target, roundTrip string) error {
	delay, err := time.ParseDuration(roundTrip)
	if err != nil {
		return err
	}
	ln, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	for {
		near, err := ln.Accept()
		if err != nil {
			return err
		}
		far, err := net.Dial("tcp", target)
		if err != nil {
			_ = near.Close()
			continue
		}
		go copyDelayed(far, near, delay/2)
		go copyDelayed(near, far, delay/2)
	}
}

// copyDelayed writes what it reads from src to dst after delay, and closes dst at the end of src.
func copyDelayed(dst, src net.Conn, delay time.Duration) {
	type packet struct {
		data []byte
		due  time.Time
	}
	inFlight := make(chan packet, 1024)
	go func() {
		defer close(inFlight)
		for buf := make([]byte, 64<<10); ; {
			n, err := src.Read(buf)
			if err != nil {
				return
			}
			inFlight <- packet{append([]byte(nil), buf[:n]...), time.Now().Add(delay)}
		}
	}()
	defer dst.Close()
	for p := range inFlight {
		time.Sleep(time.Until(p.due))
		_, _ = dst.Write(p.data) // the opposite direction notices a broken connection
	}
}
