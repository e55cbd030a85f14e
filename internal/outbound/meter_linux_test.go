package outbound

import (
	"io"
	"net"
	"testing"
)

func TestMeterCountsUnreadBytesOnceAndWithHeaders(t *testing.T) {
	const size, maxHeaders = 20_000, 2000
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	socket, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	var first, second Meter
	conn := first.Wrap(socket)
	receive := func(read int64) { // loopback delivers the bytes together
		if _, err := server.Write(make([]byte, size)); err != nil {
			t.Fatal(err)
		}
		if _, err := io.CopyN(io.Discard, conn, read); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(what string, got int64) {
		if got <= size || got > size+maxHeaders {
			t.Errorf("%s count as %d bytes, want %d and their headers", what, got, size)
		}
	}

	receive(1)
	expect("unread bytes", first.Sample())
	if _, err := io.CopyN(io.Discard, conn, size-1); err != nil {
		t.Fatal(err)
	}
	expect("bytes that are read later", first.Sample())

	conn.MoveTo(&second)
	receive(1)
	_ = conn.Close()
	expect("the bytes before a move", first.Sample())
	expect("the bytes that a close discards", second.Load())
}
