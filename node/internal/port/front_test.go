package port

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

const frontContent = "0123456789"

func newBackend(h http.HandlerFunc) Backend {
	return Backend{Handler: h, Ready: func() error { return nil }, MayRestart: func() bool { return true }}
}

func serveFrontContent(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Etag", `"a"`)
	http.ServeContent(w, r, "", time.Time{}, strings.NewReader(frontContent))
}

// stallAfter sends the first n bytes of the response, and fails once its request is interrupted.
func stallAfter(n int, etag string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Etag", etag)
		http.ServeContent(&stallingWriter{w, r.Context(), n}, r, "", time.Time{}, strings.NewReader(frontContent))
	}
}

type stallingWriter struct {
	http.ResponseWriter
	ctx  context.Context
	left int
}

func (w *stallingWriter) Write(p []byte) (int, error) {
	_, _ = w.ResponseWriter.Write(p[:w.left])
	_ = http.NewResponseController(w.ResponseWriter).Flush()
	<-w.ctx.Done()
	panic(http.ErrAbortHandler)
}

// fetch returns the body of a successful response, or else its status, or "broken".
func fetch(t *testing.T, method, url string, header http.Header) string {
	req, _ := http.NewRequest(method, url, nil)
	maps.Copy(req.Header, header)
	resp, err := simnet.Of(t).Client().Do(req)
	if err != nil {
		return "broken"
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return "broken"
	case resp.StatusCode >= http.StatusBadRequest || resp.Header.Get("Retry-After") != "":
		return resp.Status[:3]
	}
	return string(bytes.TrimSpace(body))
}

func TestRestartIsHiddenFromReads(t *testing.T) {
	failWhenInterrupted := func(status int) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			if status != 0 {
				w.Header().Set("Retry-After", "5")
				http.Error(w, "stopping", status)
			}
		}
	}
	finishWhenInterrupted := func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "old")
		<-r.Context().Done()
	}
	refuse := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }
	refuseWithText := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Etag", `"a"`)
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, "no content")
	}
	ignoreRange := func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Range")
		serveFrontContent(w, r)
	}

	sendWithoutTag := func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(frontContent))
	}
	sendFromStart := func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Range", "bytes=0-5")
		serveFrontContent(w, r)
	}
	// stallWith sends four bytes with the header of resumable content, but for one field.
	stallWith := func(field, value string, abort bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			maps.Copy(w.Header(), http.Header{"Etag": {`"a"`}, "Accept-Ranges": {"bytes"}, "Content-Length": {"10"}})
			w.Header()[field] = strings.Fields(value)
			_, _ = io.WriteString(w, frontContent[:4])
			<-r.Context().Done()
			if abort {
				panic(http.ErrAbortHandler)
			}
		}
	}
	stallAmidRanges := func(w http.ResponseWriter, r *http.Request) {
		maps.Copy(w.Header(), http.Header{"Etag": {`"a"`}, "Accept-Ranges": {"bytes"}, "Content-Length": {"10"}})
		w.WriteHeader(http.StatusPartialContent)
		_, _ = io.WriteString(w, "--ab")
		<-r.Context().Done()
		panic(http.ErrAbortHandler)
	}
	hintFirst := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusProcessing)
		serveFrontContent(w, r)
	}

	for name, row := range map[string]struct {
		before, after http.HandlerFunc
		method        string // "" for GET
		header        http.Header
		want          string
	}{
		"an error of the old node":         {before: failWhenInterrupted(http.StatusNotFound), want: frontContent},
		"no answer of the old node":        {before: failWhenInterrupted(0), want: frontContent},
		"an error of the new node":         {before: failWhenInterrupted(0), after: refuse, want: "401"},
		"half a body":                      {before: stallAfter(4, `"a"`), want: frontContent},
		"a body that just ends":            {before: stallWith("Vary", "", false), want: frontContent},
		"a stream without a length":        {before: stallWith("Content-Length", "", true), want: "broken"},
		"content without ranges":           {before: stallWith("Accept-Ranges", "none", true), want: "broken"},
		"encoded content":                  {before: stallWith("Content-Encoding", "identity", true), want: "broken"},
		"the new node sends another range": {before: stallAfter(4, `"a"`), after: sendFromStart, want: "broken"},
		"an interim response":              {before: failWhenInterrupted(0), after: hintFirst, want: frontContent},
		"one amid the body":                {before: stallAfter(4, `"a"`), after: hintFirst, want: frontContent},
		"half a range":                     {before: stallAfter(2, `"a"`), header: http.Header{"Range": {"bytes=3-7"}}, want: "34567"},
		"a range of older content":         {before: stallAfter(4, `"a"`), header: http.Header{"Range": {"bytes=3-7"}, "If-Range": {`"old"`}}, want: frontContent},
		"a HEAD request":                   {before: failWhenInterrupted(http.StatusNotFound), method: http.MethodHead},
		"a body that ends in time":         {before: finishWhenInterrupted, after: refuse, want: "old"},
		"content without a tag":            {before: stallAfter(4, ""), want: "broken"},
		"at the new node too":              {before: stallAfter(4, ""), after: sendWithoutTag, want: "broken"},
		"content that has changed":         {before: stallAfter(4, `"b"`), want: "broken"},
		"several ranges":                   {before: stallAmidRanges, want: "broken"},
		"all of it is refused":             {before: stallAfter(0, `"a"`), after: refuseWithText, want: "broken"},
		"the rest is refused":              {before: stallAfter(4, `"a"`), after: refuse, want: "broken"},
		"the new node sends it all":        {before: stallAfter(4, `"a"`), after: ignoreRange, want: "broken"},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				front := new(Front)
				front.Attach(newBackend(row.before))
				url := simnet.Of(t).StartServer(front).URL + "/v2/app/blobs/a"
				if row.after == nil {
					row.after = serveFrontContent
				}

				var restart sync.WaitGroup
				defer restart.Wait()
				restart.Go(func() {
					time.Sleep(time.Second)
					front.Detach(t.Context())
					time.Sleep(time.Second)
					front.Attach(newBackend(row.after))
				})
				began := time.Now()
				if got := fetch(t, row.method, url, row.header); got != row.want || time.Since(began) > 3*time.Second {
					t.Errorf("the client gets %q after %s, want %q once the new node runs", got, time.Since(began), row.want)
				}
			})
		})
	}
}

func TestFailingPullIsRepeatedOnlyDuringARestart(t *testing.T) {
	for name, row := range map[string]struct {
		isExpected bool
		path       string
		status     int
		failsFor   time.Duration
		want       string
		wantAfter  time.Duration
	}{
		"a neighbour restarts":  {true, "/v2/a", http.StatusServiceUnavailable, time.Second, frontContent, time.Second},
		"it does not return":    {true, "/v2/a", http.StatusServiceUnavailable, time.Hour, "503", restartWindow},
		"an ordinary outage":    {false, "/v2/a", http.StatusServiceUnavailable, time.Second, "503", 0},
		"an unknown tag":        {true, "/v2/a", http.StatusNotFound, time.Second, "404", 0},
		"the last client error": {true, "/v2/a", 499, time.Second, "499", 0},
		"an internal error":     {true, "/v2/a", http.StatusInternalServerError, time.Second, frontContent, time.Second},
		"a probe of liveness":   {true, "/healthz", http.StatusServiceUnavailable, time.Second, "503", 0},
		"a probe":               {true, "/readyz", http.StatusServiceUnavailable, time.Second, "503", 0},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				began := time.Now()
				front := new(Front)
				backend := newBackend(func(w http.ResponseWriter, r *http.Request) {
					if time.Since(began) < row.failsFor {
						w.WriteHeader(row.status)
						return
					}
					serveFrontContent(w, r)
				})
				backend.MayRestart = func() bool { return false }
				front.Attach(backend)
				if row.isExpected {
					front.ExpectRestart()
				}

				got := fetch(t, http.MethodGet, simnet.Of(t).StartServer(front).URL+row.path, nil)
				if took := time.Since(began); got != row.want || (took-row.wantAfter).Abs() > 3*replayDelay {
					t.Errorf("the client gets %q after %s, want %q after %s", got, took, row.want, row.wantAfter)
				}
			})
		})
	}
}

func TestRequestsWaitForTheNextNode(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		front := new(Front)
		url := simnet.Of(t).StartServer(front).URL
		expect := func(when, method, path, want string) {
			if got := fetch(t, method, url+path, nil); !strings.Contains(got, want) {
				t.Errorf("%s, %s %s gives %q, want %q", when, method, path, got, want)
			}
		}

		var isOldRunning atomic.Bool
		front.Attach(newBackend(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPut {
				time.Sleep(5 * time.Second)
				_, _ = io.WriteString(w, "pushed")
				return
			}
			isOldRunning.Store(true)
			time.Sleep(2 * time.Second)
			_, _ = io.WriteString(w, "old")
			isOldRunning.Store(false)
		}))
		var clients sync.WaitGroup
		clients.Go(func() { expect("before the restart", http.MethodPost, "/token", "old") })
		clients.Go(func() { expect("before the restart", http.MethodPut, "/v2/app/manifests/v1", "pushed") })
		time.Sleep(time.Second)
		began := time.Now()
		front.Detach(t.Context())
		if isOldRunning.Load() || time.Since(began) > 2*time.Second {
			t.Errorf("the node may stop after %s, want it to wait for a token and not for a push", time.Since(began))
		}

		var isReady atomic.Bool
		next := newBackend(func(w http.ResponseWriter, _ *http.Request) {
			if !isReady.Load() {
				w.WriteHeader(http.StatusNotFound)
			}
			_, _ = io.WriteString(w, "new")
		})
		next.Ready = func() error {
			if !isReady.Load() {
				return errors.New("it has no metadata")
			}
			return nil
		}
		for _, step := range []func(){func() {}, func() { front.Attach(next) }, func() { front.Detach(t.Context()) }, func() { front.Attach(next) }} {
			step()
			expect("during the restart", http.MethodGet, "/healthz", `"status":"ok"`)
			expect("during the restart", http.MethodGet, "/readyz", `"ready":true`)
			expect("during the restart", http.MethodGet, "/readyz?write", "503")
			clients.Go(func() { expect("across the restart", http.MethodPost, "/token", "new") })
			clients.Go(func() { expect("across the restart", http.MethodGet, "/v2/", "new") })
			time.Sleep(time.Second)
		}
		isReady.Store(true)
		clients.Wait()

		isReady.Store(false)
		front.Detach(t.Context())
		expect("after the stop of an unready node", http.MethodGet, "/readyz", "503")
		expect("if no node starts", http.MethodGet, "/v2/", "503")
		expect("if no node starts", http.MethodPost, "/token", "503")

		front.ExpectRestart()
		front.Attach(next)
		expect("if the node stays unready", http.MethodGet, "/v2/", "404")
	})
}

// transcript records what a client gets, in order.
type transcript struct {
	header http.Header
	events []string
}

func (c *transcript) Header() http.Header    { return c.header }
func (c *transcript) WriteHeader(status int) { c.events = append(c.events, strconv.Itoa(status)) }
func (c *transcript) Flush()                 { c.events = append(c.events, "flush") }

func (c *transcript) Write(p []byte) (int, error) {
	c.events = append(c.events, string(p))
	return len(p), nil
}

func record(front *Front, method, path string) *transcript {
	client := &transcript{header: http.Header{}}
	front.ServeHTTP(client, httptest.NewRequest(method, path, nil))
	return client
}

func TestWhatAClientGetsOfTheAttempts(t *testing.T) {
	flush := func(w http.ResponseWriter, _ *http.Request) { w.(http.Flusher).Flush() }
	copyBody := func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.(io.ReaderFrom).ReadFrom(strings.NewReader("body"))
	}
	failAndFlush := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		flush(w, r)
	}
	hintFirst := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusProcessing)
		serveFrontContent(w, r)
	}
	failSlowly := func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		time.Sleep(2 * restartWindow)
	}
	breakOff := func(w http.ResponseWriter, _ *http.Request) {
		maps.Copy(w.Header(), http.Header{"Etag": {`"a"`}, "Accept-Ranges": {"bytes"}, "Content-Length": {"10"}})
		_, _ = io.WriteString(w, frontContent[:4])
		panic(http.ErrAbortHandler)
	}

	type attempts = []http.HandlerFunc
	for name, row := range map[string]struct {
		attempts attempts
		want     string
	}{
		"a stream":                           {attempts{flush}, "200 flush"},
		"an empty response":                  {attempts{func(http.ResponseWriter, *http.Request) {}}, ""},
		"a file":                             {attempts{copyBody}, "200 body"},
		"a flushed failure":                  {attempts{failAndFlush, copyBody}, "200 body"},
		"a failure that outlasts the window": {attempts{failSlowly, copyBody}, "200 body"},
		"an interim response":                {attempts{hintFirst}, "102 200 0123456789"},
		"the holder restarts amid the body":  {attempts{breakOff, hintFirst}, "200 0123 456789"},
	} {
		synctest.Test(t, func(t *testing.T) {
			front := new(Front)
			front.Attach(newBackend(func(w http.ResponseWriter, r *http.Request) {
				serve := row.attempts[0]
				row.attempts = row.attempts[1:]
				serve(w, r)
			}))
			front.ExpectRestart()

			if got := strings.Join(record(front, http.MethodGet, "/v2/a").events, " "); got != row.want {
				t.Errorf("%s: the client gets %q, want %q", name, got, row.want)
			}
		})
	}
}

func TestOnlyAnErrorOfAStoppingNodeIsDiscarded(t *testing.T) {
	for status, want := range map[int]string{199: "199 200 a b", 399: "399 a b", http.StatusBadRequest: ""} {
		client := &transcript{header: http.Header{}}
		attempt := &replayAttempt{response: &replayedResponse{client: client}, isRestartToBlame: func(int) bool { return true }}

		attempt.WriteHeader(status)
		written, _ := attempt.Write([]byte("a"))
		copied, _ := attempt.ReadFrom(strings.NewReader("b"))

		if got := strings.Join(client.events, " "); got != want || (written+int(copied) == 0) != (want == "") {
			t.Errorf("after the status %d the client gets %q, and %d and %d bytes count as written; want %q", status, got, written, copied, want)
		}
	}
}

// flakyClient fails its first write.
type flakyClient struct {
	transcript
	hasFailed bool
}

func (c *flakyClient) Write(p []byte) (int, error) {
	if !c.hasFailed {
		c.hasFailed = true
		return 0, io.ErrClosedPipe
	}
	return c.transcript.Write(p)
}

func TestResponseIsNotContinuedAfterAFailedWrite(t *testing.T) {
	client := &flakyClient{transcript: transcript{header: http.Header{"Etag": {`"a"`}, "Accept-Ranges": {"bytes"}, "Content-Length": {"10"}}}}
	attempt := &replayAttempt{response: &replayedResponse{client: client}, method: http.MethodGet, isRestartToBlame: func(int) bool { return true }}

	_, _ = io.WriteString(attempt, "01")
	_, _ = io.WriteString(attempt, "23")

	if !attempt.response.hasRest() || attempt.mayBeRepeated() {
		t.Errorf("the response %+v may be continued: %t; want a rest that is not sent", attempt.response, attempt.mayBeRepeated())
	}
}

func TestWhatTheFrontAnswersWithoutANode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		front := new(Front)
		front.ExpectRestart()

		if header := record(front, http.MethodGet, "/healthz").header; header.Get("Cache-Control") != "no-store" || header.Get("Content-Type") != "application/json" {
			t.Errorf("a probe gets the header %v, want JSON that is not cached", header)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		if b := front.awaitBackend(ctx); b != nil || time.Since(began) != time.Second {
			t.Errorf("a request waits for %s, want the second until its client leaves", time.Since(began))
		}

		time.Sleep(restartWindow)
		if front.IsRestartExpected() {
			t.Error("the first look after the window still expects a restart, want none")
		}
	})
}

func TestRefusalHasNoHeaderOfAnInterruptedAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		front := new(Front)
		front.Attach(newBackend(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Etag", `"a"`)
			front.Detach(r.Context())
			w.WriteHeader(http.StatusNotFound)
		}))

		if client := record(front, http.MethodGet, "/v2/a"); client.events[0] != "503" || client.header.Get("Etag") != "" {
			t.Errorf("the client gets %q with %v, want 503 without an Etag", client.events, client.header)
		}
	})
}

// Only a node that has not been ready since a restart holds requests. Any other gives its own reasons at once.
func TestNodeThatHasServedIsNotAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unready := newBackend(serveFrontContent)
		unready.Ready = func() error { return errors.New("it has no leader") }
		front := new(Front)
		front.Attach(unready)
		front.ExpectRestart()

		began := time.Now()
		if client := record(front, http.MethodGet, "/v2/a"); client.events[0] != "200" || time.Since(began) > 0 {
			t.Errorf("the client gets %q after %s, want the node's answer at once", client.events, time.Since(began))
		}
	})
}

func TestDetachWaitsForATokenUntilItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		front := new(Front)
		front.Attach(newBackend(func(http.ResponseWriter, *http.Request) { time.Sleep(time.Minute) }))
		old := front.backend.Load()
		record(front, http.MethodPost, "/token")

		var clients sync.WaitGroup
		defer clients.Wait()
		clients.Go(func() { record(front, http.MethodPost, "/token") })
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		front.Detach(ctx)
		front.Detach(t.Context())
		if took := time.Since(began); took != time.Second {
			t.Errorf("the node was detached after %s, want the second that it may wait", took)
		}
		if front.serveUnlessDetached(old, nil, nil) {
			t.Error("a request that had chosen the old node reached it, want it to wait for the next")
		}
	})
}

func TestFailureOfThePortReachesTheCurrentNode(t *testing.T) {
	var got error
	backend := newBackend(serveFrontContent)
	backend.Fail = func(err error) { got = err }

	front := new(Front)
	front.Fail(io.ErrClosedPipe)
	front.Attach(backend)
	front.Fail(io.EOF)
	if got != io.EOF {
		t.Errorf("the node learns of %v, want %v", got, io.EOF)
	}
}
