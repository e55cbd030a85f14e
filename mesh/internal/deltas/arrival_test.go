package deltas

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// endlessArrival is a Transport whose download of a blob never ends.
type endlessArrival struct {
	Transport
	head       string // the blob's first bytes
	aliveUntil time.Time
	opens      int
}

func (e *endlessArrival) IsArriving(digest.Digest) bool                     { return time.Now().Before(e.aliveUntil) }
func (e *endlessArrival) ReceivedBytes(digest.Digest) int64                 { return 0 }
func (e *endlessArrival) LookUpSizes(ds []digest.Digest) []int64            { return make([]int64, len(ds)) }
func (e *endlessArrival) HasProvenCopy(context.Context, digest.Digest) bool { return false }

func (e *endlessArrival) OpenAnywhere(context.Context, digest.Digest, oci.Read) (io.ReadCloser, error) {
	e.opens++
	return io.NopCloser(strings.NewReader(e.head)), nil
}

const gzipHead = "\x1f\x8b\x08\x00"

// askForArrivingBlob has s answer a client, and returns how the answer ends.
func askForArrivingBlob(t *testing.T, s *Service, q Request, readable digest.Digest) string {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
	q.format = deltaFormat2
	q.SetHeaders(r.Header)
	w := httptest.NewRecorder()
	if !s.ServeClient(w, r, digest.FromString("arriving"), 1<<20, func(d digest.Digest) bool { return d == readable }, nil) {
		return "whole: " + w.Header().Get(deltaResultHeader)
	}
	switch body := w.Body.Bytes(); {
	case bytes.HasSuffix(body, []byte{recDeferred, 0, 0, 0}):
		return "ask again"
	case bytes.HasSuffix(body, []byte(ResultBusy)):
		return "given up"
	}
	return "broken"
}

func TestEveryWaitForABlobIsBounded(t *testing.T) {
	base := []byte("a base")
	layer, empty := digest.FromBytes(base), oci.EmptyDeltaBase
	for name, row := range map[string]struct {
		offered, readable digest.Digest
		head              string
		isHurried         bool
		aliveFor          time.Duration
		want              string
		least, most       time.Duration
	}{
		"it never ends":      {layer, layer, gzipHead, false, 24 * time.Hour, "given up", maxArrivalWait, maxArrivalWait + time.Minute},
		"it stalls":          {layer, layer, gzipHead, false, time.Minute, "ask again", time.Minute, 2 * time.Minute},
		"it has stalled":     {layer, layer, gzipHead, false, 0, "whole: busy", 0, 2 * time.Second},
		"a client's pull":    {layer, layer, gzipHead, true, time.Hour, "whole: busy", 0, 2 * time.Second},
		"nothing to gain":    {empty, empty, gzipHead, false, time.Hour, "whole: no_base", 0, 0},
		"it is uncompressed": {empty, empty, "text", false, time.Minute, "ask again", time.Minute, 2 * time.Minute},
		"a forbidden base":   {layer, "", gzipHead, false, time.Hour, "whole: no_base", 0, 0},
		"an unknown base":    {digest.FromString("x"), digest.FromString("x"), gzipHead, false, time.Hour, "whole: no_base", 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, began := newMemoryService(t, base), time.Now()
				transport := &endlessArrival{head: row.head, aliveUntil: began.Add(row.aliveFor)}
				s.transport = transport
				got := askForArrivingBlob(t, s, Request{bases: []digest.Digest{row.offered}, waitsForDelta: !row.isHurried}, row.readable)
				if took := time.Since(began); got != row.want || took < row.least || took > row.most {
					t.Errorf("%q after %v, want %q", got, took, row.want)
				}
				if row.readable == "" && transport.opens > 0 {
					t.Error("a forbidden base has started a download")
				}
			})
		})
	}
}

// pipeResponse is a response whose body goes to a pipe.
type pipeResponse struct {
	*httptest.ResponseRecorder
	body io.Writer
}

func (p pipeResponse) Write(b []byte) (int, error) { return p.body.Write(b) }

// Two senders have the start of a blob, and each has deferred the other's request for the rest.
func TestSendersThatWaitForEachOtherGiveUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		base, blob := []byte("a base"), digest.FromString("arriving")
		services := []*Service{newMemoryService(t, base), newMemoryService(t, base)}
		began := time.Now()
		for _, s := range services {
			s.transport = &endlessArrival{head: gzipHead, aliveUntil: began.Add(24 * time.Hour)}
		}
		failures := make(chan error)
		for i, s := range services {
			rx := s.NewReceiver(blob, &fakeDownload{isMetered: true})
			bases := []Base{{Digest: digest.FromBytes(base)}}
			r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
			rx.NewRequest(ListDigests(bases), 0, 0).SetHeaders(r.Header)
			wire, out := io.Pipe()
			go func() {
				defer out.Close()
				services[1-i].ServeClient(pipeResponse{httptest.NewRecorder(), out}, r, blob, 1<<20, func(digest.Digest) bool { return true }, nil)
			}()
			go func() {
				body := s.links.LimitResponseBody(t.Context(), wire, "far", -1, rx.download.CurrentCause, func() {})
				resp := Response{base: newBaseList(bases), format: deltaFormat2, Result: ResultBusy, hasPreamble: true}
				body = rx.Rebuild(t.Context(), body, "far", resp, bases, 0, 1<<20)
				defer body.Close()
				_, err := io.ReadAll(body)
				failures <- err
			}()
		}
		if err := <-failures; !errors.As(err, new(deltaAbortedError)) || time.Since(began) > time.Minute/2 {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		for _, s := range services { // the download that has given up is no longer alive
			s.waitDepths.set(blob, maxWaitDepth)
		}
		<-failures
	})
}
