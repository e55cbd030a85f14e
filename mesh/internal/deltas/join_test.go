package deltas

import (
	"crypto/sha256"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/recode"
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

// closeObserver is a decompressor that can only be closed.
type closeObserver struct {
	io.Reader
	close func()
}

func (c closeObserver) Close() error {
	c.close()
	return nil
}

func TestIntactBaseMayBeUnreadable(t *testing.T) {
	unread := strings.NewReader("layer")
	r := basePartReader{sum: sha256.New()}
	r.Base = Base{Digest: digest.FromString("layer")}
	r.compressed = io.TeeReader(unread, r.sum)
	r.uncompressed = closeObserver{close: func() {
		if unread.Len() == 0 {
			t.Error("the rest of the layer is read while its decompressor may still run")
		}
	}}

	err := r.verifyAndClose(recode.ErrUnknown)
	if refusal, _ := errors.AsType[noDeltaError](err); refusal.reason != ResultUnreadableBase {
		t.Errorf("a base of an unknown encoder ends with %v; want the result %q", err, ResultUnreadableBase)
	}
}
