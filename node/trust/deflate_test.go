package trust

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata"
)

// metered counts what is written to a connection.
type metered struct {
	net.Conn
	written int
}

func (c *metered) Write(p []byte) (int, error) {
	c.written += len(p)
	return c.Conn.Write(p)
}

// manifests returns n manifests of images that share a base, as the Raft log
// holds them.
func manifests(n int) (all [][]byte) {
	random := rand.New(rand.NewPCG(1, 2))
	layer := func() map[string]any {
		b := make([]byte, 16)
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		return map[string]any{"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": digest.FromBytes(b), "size": random.IntN(1e8)}
	}
	base := []any{layer(), layer(), layer(), layer()}
	for range n {
		m, _ := json.Marshal(map[string]any{
			"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": layer(), "layers": append(base[:4:4], layer()),
		})
		all = append(all, m)
	}
	return all
}

// connected returns both ends of a connection on this machine.
func connected(t *testing.T) (near, far net.Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if near, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if far, err = ln.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return near, far
}

// TestDeflated: what is written can be read at once, and takes a third of the bytes
// where it is like what went before.
func TestDeflated(t *testing.T) {
	near, far := connected(t)
	wire := &metered{Conn: near}
	from, to := newDeflateConn(wire), newDeflateConn(far)
	plain := 0
	for i, m := range manifests(200) {
		if _, err := from.Write(m); err != nil {
			t.Fatal(err)
		}
		got := make([]byte, len(m))
		if _, err := io.ReadFull(to, got); err != nil || !bytes.Equal(got, m) {
			t.Fatalf("manifest %d: %v, or other bytes", i, err)
		}
		plain += len(m)
	}
	if wire.written > plain/3 {
		t.Errorf("%d bytes for %d", wire.written, plain)
	}
}

// TestRaftProtocols: between zones Raft is compressed, unless the other node is of
// a version that does not know of it.
func TestRaftProtocols(t *testing.T) {
	mine := metadata.Cluster{ID: NewID(), Epoch: 1}
	here, there := stranger(t, make([]byte, minSecretBytes), NewID(), mine), stranger(t, make([]byte, minSecretBytes), NewID(), mine)
	members := []metadata.Member{{ID: here.ID(), Key: here.Public()}, {ID: there.ID(), Key: there.Public()}}
	here.SetMembers(members)
	there.SetMembers(members)
	listen := func() net.Listener {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		return ln
	}
	port := NewPort(listen(), there, func(_ context.Context, conn net.Conn) { _ = conn.Close() }, slog.New(slog.DiscardHandler))
	defer port.Close()
	for _, row := range []struct {
		name       string
		ln         net.Listener
		addr       net.Addr
		compressed bool
	}{
		{"this version", port.Raft(), port.Raft().Addr(), true},
	} {
		t.Run(row.name, func(t *testing.T) {
			echoed := make(chan struct{})
			go func() {
				defer close(echoed)
				if conn, err := row.ln.Accept(); err == nil {
					_, _ = io.Copy(conn, conn)
					_ = conn.Close()
				}
			}()
			d := &Dialer{Trust: here, Resolve: func(string) (string, bool) { return row.addr.String(), true }}
			conn, err := d.Dial(t.Context(), there.ID(), ProtoRaftDeflated, true)
			if err != nil {
				t.Fatal(err)
			}
			if _, is := conn.(*deflateConn); is != row.compressed {
				t.Errorf("compressed: %v", is)
			}
			const said = "an entry"
			got := make([]byte, len(said))
			if _, err := io.WriteString(conn, said); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(conn, got); err != nil || string(got) != said {
				t.Errorf("got %q back: %v", got, err)
			}
			_ = conn.Close()
			<-echoed
		})
	}
}
