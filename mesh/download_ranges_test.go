package mesh_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh"
)

// TestEndFirst: a client reads the end of a blob while the copy here has half of
// it. It costs that part, and a node that sent wrong bytes of it is known once the
// whole is here.
func TestEndFirst(t *testing.T) {
	const size, end = 4 << 20, 100
	for _, wrong := range []bool{false, true} {
		c := newCluster(t, option{replicas: 1, silence: time.Minute}, "-a", "b")
		reader, holder := c.nodes[0], c.nodes[1]
		content := bytesOf(1, size)
		d := digest.FromBytes(content)
		holder.hold(t, content)
		open := make(chan struct{})
		holder.setTamper(func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			asked := r.Header.Get("Range")
			switch {
			case r.Method != http.MethodGet:
			case asked == "":
				w = &gated{w, size / 2, open}
			case wrong && !strings.HasSuffix(asked, "-"):
				w = zeros{w}
			}
			next.ServeHTTP(w, r)
		})
		f, _, err := reader.blobs.Open(t.Context(), d)
		if err != nil {
			t.Fatal(err)
		}
		until(t, "half of it is here", func() bool { return reader.store.Stats().BytesWritten >= size/2 })
		if _, err := f.Seek(-end, io.SeekEnd); err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(io.LimitReader(f, end))
		if err != nil || bytes.Equal(got, content[size-end:]) == wrong {
			t.Errorf("%d bytes, %v", len(got), err)
		}
		if n, _ := c.between("b", "a", mesh.CausePull); n > size*3/4 {
			t.Errorf("%d bytes came for the last %d", n, end)
		}
		close(open)
		if _, err := f.Seek(0, io.SeekStart); err != nil {
			t.Fatal(err)
		}
		if got, err = io.ReadAll(f); err != nil || !bytes.Equal(got, content) {
			t.Errorf("%d bytes of the whole, %v", len(got), err)
		}
		_ = f.Close()
		if wrong {
			until(t, "the holder is doubted", func() bool { return strings.Contains(reader.log.String(), "wrong bytes of a part") })
		}
	}
}

// zeros sends other bytes.
type zeros struct{ http.ResponseWriter }

func (z zeros) Unwrap() http.ResponseWriter { return z.ResponseWriter }

func (z zeros) Write(p []byte) (int, error) { return z.ResponseWriter.Write(make([]byte, len(p))) }
