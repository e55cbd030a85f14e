package gossip

import (
	"bytes"
	"errors"
	"io"
	"log"
	"net"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/flotilla-registry/flotilla/internal/network"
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

// Without a key memberlist would not encrypt, and with a short one it would use a weaker cipher.
func TestKeyringNeedsWholeKeys(t *testing.T) {
	first := bytes.Repeat([]byte{1}, 32)
	second := bytes.Repeat([]byte{2}, 32)
	for name, keys := range map[string][][]byte{"no key": nil, "a key for AES-128": {first, second[:16]}} {
		if _, err := newKeyring(keys); err == nil {
			t.Errorf("%s is accepted, want an error", name)
		}
	}

	keyring, err := newKeyring([][]byte{first, second})
	if err != nil || !bytes.Equal(keyring.GetPrimaryKey(), first) || len(keyring.GetKeys()) != 2 {
		t.Errorf("two keys give %v, %v; want both, and the first to encrypt", keyring, err)
	}
}

func TestWhichNodesMayMerge(t *testing.T) {
	announce := func(id, mesh string) *memberlist.Node {
		meta, _ := Meta{Name: id, Peer: "127.0.0.1:1", Cluster: mesh}.encode()
		return &memberlist.Node{Name: id, Addr: net.IPv4(127, 0, 0, 1), Port: 2, Meta: meta}
	}
	self := announce("self", "ours")
	clone := announce("self", "ours")
	clone.Port++
	friend := announce("a", "ours")
	stranger := announce("b", "theirs")
	newcomer := announce("c", "")
	garbled := &memberlist.Node{Name: "d"}

	for name, row := range map[string]struct {
		mesh  string // of this node
		nodes []*memberlist.Node
		want  error
	}{
		"our mesh":                       {mesh: "ours", nodes: []*memberlist.Node{friend}},
		"our mesh, with a stray":         {mesh: "ours", nodes: []*memberlist.Node{stranger, self, garbled, friend}},
		"a node of no mesh":              {mesh: "ours", nodes: []*memberlist.Node{newcomer}},
		"it has heard of a clone":        {mesh: "ours", nodes: []*memberlist.Node{clone, newcomer}},
		"any mesh, for a new node":       {nodes: []*memberlist.Node{stranger}},
		"another mesh":                   {mesh: "ours", nodes: []*memberlist.Node{stranger}, want: ErrOtherMesh},
		"another mesh that knows us":     {mesh: "ours", nodes: []*memberlist.Node{self, stranger}, want: ErrOtherMesh},
		"another mesh, with other nodes": {mesh: "ours", nodes: []*memberlist.Node{garbled, stranger, newcomer}, want: ErrOtherMesh},
		"this node":                      {mesh: "ours", nodes: []*memberlist.Node{self}, want: ErrOnlySelf},
		"its clone":                      {mesh: "ours", nodes: []*memberlist.Node{clone}, want: ErrCopied},
	} {
		m := newIdleMembers(row.mesh)
		m.selfAddr = self.Address()

		err := delegate{m}.NotifyMerge(row.nodes)

		if !errors.Is(err, row.want) || (len(m.Rivals()) > 0) != (row.want == ErrCopied) {
			t.Errorf("a merge with %s gives %v and the rivals %v, want %v, and a rival only for a clone", name, err, m.Rivals(), row.want)
		}
	}
}
