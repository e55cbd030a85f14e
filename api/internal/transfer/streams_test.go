package transfer

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/progress"
)

var errBroken = errors.New("connection reset")

// breakingWriter is a response whose writes fail once isBroken is set.
type breakingWriter struct {
	*httptest.ResponseRecorder
	isBroken atomic.Bool
}

func (w *breakingWriter) Write(p []byte) (int, error) {
	if w.isBroken.Load() {
		return 0, errBroken
	}
	return w.ResponseRecorder.Write(p)
}

// newConnection returns a Connection with the given body, and its response.
func newConnection(ctx context.Context, body io.Reader, bodyOffset, responseOffset int64) (*Connection, *breakingWriter) {
	r := newNamedRequest(ctx, "/")
	r.Body = io.NopCloser(body)
	w := &breakingWriter{ResponseRecorder: httptest.NewRecorder()}
	return &Connection{Writer: w, Request: r, Abort: func() { w.isBroken.Store(true) }, BodyOffset: bodyOffset, ResponseOffset: responseOffset}, w
}

// breakAfter returns a body whose last bytes come together with err.
func breakAfter(text string, err error) io.Reader {
	return iotest.DataErrReader(io.MultiReader(strings.NewReader(text), iotest.ErrReader(err)))
}

// startTransfer runs handle until it ends or waits. The transfer ends with the test.
func startTransfer(t *testing.T, first *Connection, handle func(http.ResponseWriter, *http.Request) error) *Transfer {
	transfer := new(Table).Begin(first.Request, Kind{Max: 1}, "")
	go transfer.Serve(first, handle)
	synctest.Wait()
	t.Cleanup(func() {
		transfer.Cancel()
		<-transfer.finished
	})
	return transfer
}

// echo answers with the body, once that is complete.
func echo(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Length", "6")
	w.Header().Set("Location", "there")
	w.WriteHeader(http.StatusCreated)
	_, err = w.Write(body)
	return err
}

func TestHandlerGetsEachByteOfAResumedBodyOnce(t *testing.T) {
	for _, row := range []struct {
		name     string
		first    io.Reader
		offset   int64
		rest     string
		want     error
		wantEcho string
	}{
		{"at the break", breakAfter("abc", errBroken), 3, "def", nil, "abcdef"},
		{"before it", breakAfter("abc", errBroken), 1, "bcdef", nil, "abcdef"},
		{"after one byte", breakAfter("a", errBroken), 0, "abcdef", nil, "abcdef"},
		{"before any byte", breakAfter("", errBroken), 0, "abcdef", nil, "abcdef"},
		{"beyond it", breakAfter("abc", errBroken), 4, "ef", errOutOfReach, ""},
		{"before the start", breakAfter("abc", errBroken), -1, "?abcdef", errOutOfReach, ""},
		{"a body that ends among the known bytes", breakAfter("abc", errBroken), 0, "ab", errReplaced, ""},
		{"a whole body again", strings.NewReader("abcdef"), 4, "ef", nil, "abcdef"},
		{"after the client's timeout", breakAfter("abc", os.ErrDeadlineExceeded), 3, "def", os.ErrDeadlineExceeded, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			first, _ := newConnection(t.Context(), row.first, 0, 0)
			transfer := startTransfer(t, first, echo)

			second, w := newConnection(t.Context(), strings.NewReader(row.rest), row.offset, 0)
			err := transfer.Resume(second)

			if !errors.Is(err, row.want) || w.Body.String() != row.wantEcho {
				t.Errorf("resuming %s: %v and %q, want %v and %q", row.name, err, w.Body, row.want, row.wantEcho)
			}
			h := w.Result().Header
			if err == nil && (w.Code != http.StatusCreated || h.Get("Location") != "there" || h.Get("Content-Length") != "" || h.Get(Header) != transfer.id) {
				t.Errorf("resuming %s: status %d with %v, want the handler's, without a length and with the ID", row.name, w.Code, h)
			}
		})
	}
}

func TestResponseResumesOnlyAtBytesThatTheNodeHas(t *testing.T) {
	for _, row := range []struct {
		name             string
		offset           int64
		handlerErr, want error
		isSilent         bool
		wantRest         string
	}{
		{name: "its middle", offset: 2, wantRest: "cdef"},
		{name: "its end", offset: 6},
		{name: "beyond it", offset: 7, want: errOutOfReach},
		{name: "a handler that failed in the middle", offset: 2, handlerErr: io.ErrShortWrite, want: errCutShort},
		{name: "one that failed at once", isSilent: true, handlerErr: io.ErrShortWrite, want: io.ErrShortWrite},
	} {
		synctest.Test(t, func(t *testing.T) {
			first, broken := newConnection(t.Context(), http.NoBody, 0, 0)
			broken.isBroken.Store(true)
			transfer := startTransfer(t, first, func(w http.ResponseWriter, _ *http.Request) error {
				if row.isSilent {
					return row.handlerErr
				}
				_, headErr := io.WriteString(w, "abc")
				_, tailErr := io.WriteString(w, "def")
				return errors.Join(headErr, tailErr, http.NewResponseController(w).Flush(), row.handlerErr)
			})

			second, w := newConnection(t.Context(), http.NoBody, 0, row.offset)
			if err := transfer.Resume(second); !errors.Is(err, row.want) || w.Body.String() != row.wantRest || w.Code != http.StatusOK {
				t.Errorf("resuming %s: %v, status %d and %q; want %v and %q", row.name, err, w.Code, w.Body, row.want, row.wantRest)
			}
		})
	}
}

func TestLongResponseWaitsForItsClient(t *testing.T) {
	for name, doesReturn := range map[string]bool{"that returns": true, "that does not": false} {
		synctest.Test(t, func(t *testing.T) {
			whole := strings.Repeat("0123456", chunkSize/2)
			first, broken := newConnection(t.Context(), http.NoBody, 0, 0)
			broken.isBroken.Store(true)
			var written int
			transfer := startTransfer(t, first, func(w http.ResponseWriter, _ *http.Request) (err error) {
				written, err = io.WriteString(w, whole)
				return err
			})

			if !doesReturn {
				<-transfer.finished
				if written != chunkSize || !errors.Is(transfer.err, errNotResumed) {
					t.Errorf("a client %s: the write takes %d bytes, %v; want one chunk and errNotResumed", name, written, transfer.err)
				}
				return
			}
			second, w := newConnection(t.Context(), http.NoBody, 0, 1)
			if err := transfer.Resume(second); err != nil || w.Body.String() != whole[1:] || written != len(whole) {
				t.Errorf("a client %s gets %d of %d written bytes, %v; want all but the first of %d", name, w.Body.Len(), written, err, len(whole))
			}
		})
	}
}

func TestNewConnectionReplacesOneThatHasBrokenSilently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, sender := io.Pipe()
		first, _ := newConnection(t.Context(), io.MultiReader(strings.NewReader("abc"), silent), 0, 0)
		first.Abort = func() { sender.CloseWithError(os.ErrDeadlineExceeded) }
		proceed := make(chan struct{})
		transfer := startTransfer(t, first, func(w http.ResponseWriter, r *http.Request) error {
			err := errors.Join(echo(w, r), http.NewResponseController(w).Flush())
			<-proceed
			_, tailErr := io.WriteString(w, "!")
			return errors.Join(err, tailErr)
		})
		wantDeserted := func(when string, want bool) {
			t.Helper()
			if got := transfer.isDeserted(); got != want {
				t.Errorf("%s, the transfer is deserted: %t, want %t", when, got, want)
			}
		}
		time.Sleep(desertionDelay)
		wantDeserted("in a long read", true)

		second, secondResponse := newConnection(t.Context(), strings.NewReader("def"), 3, 0)
		secondErr := make(chan error)
		go func() { secondErr <- transfer.Resume(second) }()
		time.Sleep(desertionDelay)
		synctest.Wait()
		wantDeserted("while the handler works", false)
		if secondResponse.Body.String() != "abcdef" || !secondResponse.Flushed {
			t.Errorf("the second connection gets %q, flushed: %t; want the whole body at once", secondResponse.Body, secondResponse.Flushed)
		}

		third, thirdResponse := newConnection(t.Context(), http.NoBody, 6, 4)
		time.AfterFunc(time.Second, func() {
			synctest.Wait()
			if got := thirdResponse.Body.String(); got != "ef" {
				t.Errorf("before the handler goes on, the third connection has %q, want what it missed", got)
			}
			close(proceed)
		})
		err := transfer.Resume(third)
		if replaced := <-secondErr; err != nil || thirdResponse.Body.String() != "ef!" || !errors.Is(replaced, errReplaced) {
			t.Errorf("the third connection gets %q, %v, and the second %v; want the rest, and errReplaced", thirdResponse.Body, err, replaced)
		}
	})
}

// statusCounter is a response that records each status.
type statusCounter struct {
	http.ResponseWriter
	statuses []int
}

func (w *statusCounter) WriteHeader(status int) { w.statuses = append(w.statuses, status) }
func (w *statusCounter) Flush()                 {}

func TestEachConnectionGetsTheStatusOnce(t *testing.T) {
	for want, handle := range map[int]func(http.ResponseWriter) error{
		http.StatusOK: func(w http.ResponseWriter) error { return http.NewResponseController(w).Flush() },
		http.StatusNoContent: func(w http.ResponseWriter) error {
			w.WriteHeader(http.StatusNoContent)
			return nil
		},
		http.StatusCreated: func(w http.ResponseWriter) error { return echo(w, newNamedRequest(t.Context(), "/")) },
	} {
		synctest.Test(t, func(t *testing.T) {
			first, _ := newConnection(t.Context(), http.NoBody, 0, 0)
			second, _ := newConnection(t.Context(), http.NoBody, 0, 0)
			responses := []*statusCounter{{ResponseWriter: first.Writer}, {ResponseWriter: second.Writer}}
			first.Writer = responses[0]
			second.Writer = responses[1]
			proceed := make(chan struct{})
			transfer := startTransfer(t, first, func(w http.ResponseWriter, _ *http.Request) error {
				err := handle(w)
				<-proceed
				return err
			})

			time.AfterFunc(time.Second, func() { close(proceed) })
			err := transfer.Resume(second)

			for i, w := range responses {
				if !slices.Equal(w.statuses, []int{want}) || err != nil {
					t.Errorf("connection %d gets the statuses %v, %v; want %d once", i+1, w.statuses, err, want)
				}
			}
			if !transfer.isDeserted() {
				t.Error("after its last request the transfer has a connection, want it to expire")
			}
		})
	}
}

func TestLateStatusWithoutABodyReachesTheNewConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, _ := newConnection(t.Context(), strings.NewReader("abc"), 0, 0)
		transfer := startTransfer(t, first, func(w http.ResponseWriter, r *http.Request) error {
			_, err := io.ReadAll(r.Body)
			time.Sleep(2 * desertionDelay)
			if n, endErr := r.Body.Read(make([]byte, 1)); n != 0 || endErr != io.EOF {
				t.Errorf("after its end the body yields %d bytes, %v; want io.EOF", n, endErr)
			}
			w.WriteHeader(http.StatusCreated)
			return err
		})
		time.Sleep(desertionDelay)
		if transfer.isDeserted() {
			t.Error("a transfer whose handler works is deserted, want only a pending read or write to count")
		}

		second, w := newConnection(t.Context(), strings.NewReader("c and more"), 2, 0)
		if err := transfer.Resume(second); err != nil || w.Code != http.StatusCreated {
			t.Errorf("the second connection gets %d, %v; want 201", w.Code, err)
		}
	})
}

func TestNodeKeepsBytesThatAWorkingConnectionHasTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		whole := strings.Repeat("0123456", chunkSize)
		first, _ := newConnection(t.Context(), http.NoBody, 0, 0)
		transfer := startTransfer(t, first, func(w http.ResponseWriter, _ *http.Request) error {
			_, err := io.WriteString(w, whole)
			return err
		})

		second, w := newConnection(t.Context(), http.NoBody, 0, 1)
		if err := transfer.Resume(second); err != nil || w.Body.String() != whole[1:] {
			t.Errorf("a client that has lost them gets %d bytes, %v; want %d", w.Body.Len(), err, len(whole)-1)
		}
	})

	var w Window
	w.Append(make([]byte, chunkSize), 0)
	if got := w.BytesAt(chunkSize); len(got) > 0 {
		t.Errorf("the end of a full chunk has %d bytes, want none", len(got))
	}
}

// blockedWriter is a response whose writes wait until released is closed.
type blockedWriter struct {
	http.ResponseWriter
	released chan struct{}
}

func (w blockedWriter) Write([]byte) (int, error) {
	<-w.released
	return 0, errBroken
}

func TestClientThatReadsNothingCountsAsAbsent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, _ := newConnection(t.Context(), http.NoBody, 0, 0)
		released := make(chan struct{})
		first.Writer = blockedWriter{first.Writer, released}
		transfer := startTransfer(t, first, func(w http.ResponseWriter, _ *http.Request) error {
			_, err := io.WriteString(w, "a")
			return err
		})
		defer close(released)

		time.Sleep(desertionDelay)
		if !transfer.isDeserted() {
			t.Error("after a minute in one write the transfer is in use, want it deserted")
		}
	})
}

func TestConnectionThatHasFallenOutOfTheWindowGetsNoBytes(t *testing.T) {
	transfer := &Transfer{status: http.StatusOK}
	for range 3 {
		transfer.sent.Append(make([]byte, chunkSize), 1)
	}
	for offset, want := range map[int64]error{chunkSize - 1: errOutOfReach, chunkSize: nil} {
		c, w := newConnection(t.Context(), http.NoBody, 0, offset)
		if err := transfer.catchUp(c); !errors.Is(err, want) || (w.Body.Len() > 0) != (want == nil) {
			t.Errorf("from %d, a connection gets %d bytes, %v; want %v", offset, w.Body.Len(), err, want)
		}
	}
}

func TestTransferInUseNeverGivesWay(t *testing.T) {
	newOther := func(isDeserted, isFinished bool) *Transfer {
		other := &Transfer{Account: "ann", target: "/a", finished: make(chan struct{})}
		if isDeserted {
			other.waitBegan = time.Now().Add(-desertionDelay)
		}
		if isFinished {
			close(other.finished)
		}
		return other
	}
	inUse, deserted, finished := newOther(false, false), newOther(true, false), newOther(true, true)
	for _, row := range []struct {
		name   string
		kind   Kind
		others []*Transfer
		want   *Transfer
	}{
		{"in a full table", Kind{Max: 1}, []*Transfer{inUse}, nil},
		{"to its repetition", Kind{Max: 2, IsUpload: true}, []*Transfer{inUse}, nil},
		{"a result to its repetition", Kind{Max: 2, IsUpload: true}, []*Transfer{finished}, nil},
		{"a result before a deserted one", Kind{Max: 2}, []*Transfer{deserted, finished}, finished},
		{"a repeated one before a result", Kind{Max: 2, IsUpload: true}, []*Transfer{finished, deserted}, deserted},
	} {
		if got := chooseDisplaced(row.others, newNamedRequest(t.Context(), "/a"), row.kind, "ann"); got != row.want {
			t.Errorf("%s: %p gives way, want %p", row.name, got, row.want)
		}
	}
}

// startWork starts a transfer whose handler reads the body "abc", and calls work after a minute.
func startWork(ctx context.Context, t *testing.T, work func(http.ResponseWriter, *http.Request) error) *Transfer {
	first, _ := newConnection(ctx, strings.NewReader("abc"), 0, 0)
	return startTransfer(t, first, func(w http.ResponseWriter, r *http.Request) error {
		if _, err := io.ReadAll(r.Body); err != nil {
			return err
		}
		time.Sleep(time.Minute)
		return work(w, r)
	})
}

func TestRepeatedBodyIsReadToItsEnd(t *testing.T) {
	for end, want := range map[error]error{io.EOF: nil, errBroken: errReplaced} {
		synctest.Test(t, func(t *testing.T) {
			transfer := startWork(t.Context(), t, func(http.ResponseWriter, *http.Request) error { return nil })

			second, _ := newConnection(t.Context(), io.MultiReader(strings.NewReader("bc"), iotest.ErrReader(end)), 1, 0)
			if err := transfer.Resume(second); err != want {
				t.Errorf("resuming with known bytes that end in %v: %v, want %v", end, err, want)
			}
		})
	}
}

func TestFlushSendsTheStatusToTheNewConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		transfer := startWork(t.Context(), t, func(w http.ResponseWriter, _ *http.Request) error {
			w.WriteHeader(http.StatusAccepted)
			return http.NewResponseController(w).Flush()
		})

		second, w := newConnection(t.Context(), http.NoBody, 3, 0)
		second.Writer = w.ResponseRecorder
		if err := transfer.Resume(second); err != nil || w.Code != http.StatusAccepted {
			t.Errorf("the flush has sent the status %d, %v; want the handler's", w.Code, err)
		}
	})
}

func TestProgressReachesTheNewConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// watch returns the context of a request that asks for reports, which go to w.
		watch := func(w http.ResponseWriter) (ctx context.Context) {
			_, _ = progress.Do(func(r *http.Request) (*http.Response, error) {
				_, watched, finish := progress.Serve(w, r.WithContext(t.Context()))
				t.Cleanup(func() { finish(false) })
				ctx = watched.Context()
				return nil, errBroken
			}, httptest.NewRequest(http.MethodGet, "/", nil), progress.Options{})
			return ctx
		}
		transfer := startWork(watch(httptest.NewRecorder()), t, func(_ http.ResponseWriter, r *http.Request) error {
			progress.Begin(r.Context(), "copying")
			time.Sleep(time.Minute)
			return nil
		})

		reports := httptest.NewRecorder()
		second, _ := newConnection(watch(reports), http.NoBody, 3, 0)
		err := transfer.Resume(second)
		synctest.Wait()
		if err != nil || !strings.Contains(reports.Body.String(), "copying") {
			t.Errorf("the new connection gets the reports %q, %v; want the handler's step", reports.Body, err)
		}
	})
}

// A connection can break between the wait for it and the read.
func TestReadWithoutAConnectionYieldsNoByte(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, _ := newConnection(t.Context(), breakAfter("abc", errBroken), 0, 0)
		transfer := startTransfer(t, first, echo)

		if n, err := transfer.readFromCurrent(make([]byte, 1)); n != 0 || err != errDetached {
			t.Errorf("read %d bytes, %v; want none and %v", n, err, errDetached)
		}
	})
}

func TestConnectionWithAnUnreachableOffsetDisplacesNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, w := newConnection(t.Context(), http.NoBody, 0, 0)
		transfer := startTransfer(t, first, func(_ http.ResponseWriter, r *http.Request) error {
			<-r.Context().Done()
			return nil
		})

		second, _ := newConnection(t.Context(), http.NoBody, 0, 1)
		_, err := transfer.attachAndCatchUp(second)

		if !errors.Is(err, errOutOfReach) || w.isBroken.Load() {
			t.Errorf("resuming beyond the response gives %v, and aborts the first connection: %t; want %v and false", err, w.isBroken.Load(), errOutOfReach)
		}
	})
}
