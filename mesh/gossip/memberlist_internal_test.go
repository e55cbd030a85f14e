package gossip

import (
	"io"
	"log"
	"net"
	"testing"

	"github.com/flotilla-registry/flotilla/node/network"
)

// TestAnyPortIsFreeForUDP takes about one in 60 ephemeral ports for UDP, so that the kernel almost
// certainly offers one of them for TCP.
func TestAnyPortIsFreeForUDP(t *testing.T) {
	const host = "127.0.0.77" // other tests need their ports on 127.0.0.1
	for i := range 500 {
		taken, err := net.ListenPacket("udp", host+":0")
		if err != nil && i == 0 {
			t.Skipf("needs a second loopback address: %v", err)
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = taken.Close() })
	}
	for range 500 {
		sockets, err := startTransport(t.Context(), network.Network{}, host, 0, log.New(io.Discard, "", 0))
		if err != nil {
			t.Fatal(err)
		}
		_ = sockets.Shutdown()
	}
}
