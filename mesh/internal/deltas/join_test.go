package deltas

import (
	"crypto/sha256"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/opencontainers/go-digest"
)

// suspectRecorder is a Transport that only records suspects.
type suspectRecorder struct {
	Transport
	suspects []string
}

func (r *suspectRecorder) MarkSuspect(node string, _ digest.Digest, _ string) {
	r.suspects = append(r.suspects, node)
}

func TestBaseIsVerifiedToItsEnd(t *testing.T) {
	for _, row := range []struct {
		name         string
		unread       io.Reader
		wantIntact   bool
		wantSuspects []string
	}{
		{name: "intact", unread: strings.NewReader("layer"), wantIntact: true},
		{name: "damaged", unread: strings.NewReader("laYer"), wantSuspects: []string{"far"}},
		{name: "interrupted", unread: iotest.ErrReader(io.ErrUnexpectedEOF)},
	} {
		transport := &suspectRecorder{}
		isClosed := false
		r := basePartReader{service: newLoneService(t), sum: sha256.New(), closeLayer: func() { isClosed = true }}
		r.service.transport = transport
		r.Base = Base{Digest: digest.FromString("layer"), node: "far"}
		r.compressed = io.TeeReader(row.unread, r.sum)

		err := r.verifyAndClose(io.EOF)
		if err == nil || (err == io.EOF) != row.wantIntact || !slices.Equal(transport.suspects, row.wantSuspects) || !isClosed {
			t.Errorf("%s: the base ends with %v, the suspects %v, closed: %t; want io.EOF: %t, %v and true",
				row.name, err, transport.suspects, isClosed, row.wantIntact, row.wantSuspects)
		}
	}
}
