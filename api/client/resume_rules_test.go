package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

func TestWhichFailuresAreResumed(t *testing.T) {
	stall := progress.StallError{}
	for _, row := range []struct {
		name   string
		err    error
		change func(*resumableCall)
		want   bool
	}{
		{name: "a broken connection", err: io.ErrUnexpectedEOF, want: true},
		{name: "a caller that has left", err: io.ErrUnexpectedEOF, change: func(c *resumableCall) { c.stop() }},
		{name: "a failed source", err: io.ErrUnexpectedEOF, change: func(c *resumableCall) { c.body.hasFailed.Store(true) }},
		{name: "the last attempt", err: io.ErrUnexpectedEOF, change: func(c *resumableCall) { c.futile = maxFutileResumes - 1 }, want: true},
		{name: "one more", err: io.ErrUnexpectedEOF, change: func(c *resumableCall) { c.futile = maxFutileResumes }},
		{name: "a stall before any byte", err: stall},
		{name: "a stalled download", err: stall, change: func(c *resumableCall) { c.received = 1 }, want: true},
		{name: "a stalled upload", err: stall, change: func(c *resumableCall) { c.body.taken.Store(1) }, want: true},
		{name: "a second stall", err: stall, change: func(c *resumableCall) {
			c.received = 1
			c.futile = 1
		}},
		{name: "another node", err: &Error{StatusCode: http.StatusNotFound}, want: true},
		{name: "a busy node", err: &Error{StatusCode: http.StatusTooManyRequests}, want: true},
		{name: "a starting node", err: &Error{StatusCode: http.StatusServiceUnavailable}, want: true},
		{name: "a refusal", err: &Error{StatusCode: http.StatusConflict}},
		{name: "a proxy without a node", err: &HTTPError{StatusCode: http.StatusBadGateway}, want: true},
		{name: "a proxy's timeout", err: &HTTPError{StatusCode: http.StatusRequestTimeout}, want: true},
		{name: "a proxy's refusal", err: &HTTPError{StatusCode: http.StatusNotImplemented}},
		{name: "a port with TLS", err: ErrTLSRequired},
		{name: "another program", err: ErrNotFlotilla},
	} {
		call := &resumableCall{body: &replayableBody{}}
		call.ctx, call.stop = context.WithCancel(t.Context())
		if row.change != nil {
			row.change(call)
		}
		if got := call.mayResumeAfter(row.err); got != row.want {
			t.Errorf("after %s, the call resumes: %t, want %t", row.name, got, row.want)
		}
	}

	for err, want := range map[error]bool{
		&net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}: true,
		&net.OpError{Op: "read", Err: os.ErrDeadlineExceeded}: false,
		&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}:   false,
		syscall.ENETUNREACH:  true,
		syscall.EHOSTUNREACH: true,
		&net.DNSError{}:      true,
		io.ErrUnexpectedEOF:  false,
	} {
		if got := isUnreachable(err); got != want {
			t.Errorf("%v shows a link that is down: %t, want %t", err, got, want)
		}
	}
}

func TestBodyIsSentAgainFromAnyKeptOffset(t *testing.T) {
	c := New(Config{Server: "http://localhost"})
	open := func(r request) *replayableBody {
		body, err := c.newReplayableBody(r)
		if err != nil {
			t.Fatal(err)
		}
		return body
	}
	want := func(what string, r io.Reader, want string, wantErr error) {
		t.Helper()
		if got, err := io.ReadAll(r); string(got) != want || !errors.Is(err, wantErr) {
			t.Errorf("%s yields %q, %v; want %q, %v", what, got, err, want, wantErr)
		}
	}

	for offset, rest := range map[int64]string{-1: "1234", 0: "1234", 3: "4", 5: ""} {
		want("JSON", open(request{json: 1234}).openAt(offset), rest, nil)
		want("a buffer", open(request{body: bytes.NewBufferString("1234")}).openAt(offset), rest, nil)
	}

	stream := open(request{body: iotest.OneByteReader(strings.NewReader("1234"))})
	first := stream.openAt(0)
	want("the start of a stream", io.LimitReader(first, 2), "12", nil)
	want("its rest", stream.openAt(1), "234", nil)
	want("the replaced reader", first, "", io.ErrClosedPipe)
	if stream.hasFailed.Load() || stream.taken.Load() != 4 {
		t.Errorf("the stream has failed: %t, after %d bytes; want 4 and no failure", stream.hasFailed.Load(), stream.taken.Load())
	}
	want("an offset beyond it", stream.openAt(5), "", errBeyondWindow)

	failing := open(request{body: iotest.TimeoutReader(iotest.OneByteReader(strings.NewReader("1234")))})
	want("a source that fails once", failing.openAt(0), "1", iotest.ErrTimeout)
	want("its repetition", failing.openAt(0), "1", iotest.ErrTimeout)
	if !stream.hasFailed.Load() || !failing.hasFailed.Load() {
		t.Error("a body that cannot be sent may be resumed, want it marked as failed")
	}
}

// scriptedAnswer is what a scriptedNode does with one request.
type scriptedAnswer struct {
	err            error // instead of a response
	status         int
	body           string
	cutBy          error // ends a cut response; io.ErrUnexpectedEOF by default
	isCut, isOther bool  // isOther means that the transfer's handler has not sent it
}

// scriptedNode gives its answers in order, and then repeats the last one.
type scriptedNode struct {
	answers  []scriptedAnswer
	requests []string
	step     string   // what the client shows its user
	steps    []string // step at each request
	cutOpen  int      // the cut responses that the client has not closed
}

// cutBody breaks off after its content.
type cutBody struct {
	io.Reader
	node *scriptedNode
}

func (b *cutBody) Close() error {
	if b.node != nil {
		b.node.cutOpen--
		b.node = nil
	}
	return nil
}

func (n *scriptedNode) Do(req *http.Request) (*http.Response, error) {
	if trace := httptrace.ContextClientTrace(req.Context()); trace != nil && trace.GotConn != nil {
		trace.GotConn(httptrace.GotConnInfo{})
	}
	var body []byte
	if req.Body != nil {
		body, _ = io.ReadAll(req.Body)
	}
	n.requests = append(n.requests, strings.Join(strings.Fields(fmt.Sprint(req.Method, " ", req.URL.RawQuery, " ", string(body))), " "))
	n.steps = append(n.steps, n.step)
	isResumption := req.Method == http.MethodGet || req.Method == http.MethodPost
	if req.Header.Get(transfer.Header) == "" || (isResumption && (req.URL.Path != transfer.Path || !req.Close)) {
		return nil, fmt.Errorf("%w: the request names no transfer, or keeps its connection", ErrNotFlotilla)
	}

	answer := n.answers[min(len(n.requests), len(n.answers))-1]
	if answer.err != nil {
		return nil, answer.err
	}
	w := httptest.NewRecorder()
	if !answer.isOther {
		w.Header().Set(transfer.Header, req.Header.Get(transfer.Header))
	}
	if answer.status != 0 {
		w.WriteHeader(answer.status)
		answer.body = cmp.Or(answer.body, `{"errors":[{"code":"UNKNOWN","message":"refused"}]}`)
	}
	fmt.Fprint(w, answer.body)
	resp := w.Result()
	if answer.isCut {
		n.cutOpen++
		resp.Body = &cutBody{io.MultiReader(resp.Body, iotest.ErrReader(cmp.Or(answer.cutBy, io.ErrUnexpectedEOF))), n}
	}
	return resp, nil
}

func TestCallResumesWhereBothEndsStopped(t *testing.T) {
	broken, done := scriptedAnswer{err: io.ErrUnexpectedEOF}, scriptedAnswer{body: "done"}
	unknown := scriptedAnswer{status: http.StatusNotFound, isOther: true}
	has := func(sent int) scriptedAnswer { return scriptedAnswer{body: fmt.Sprintf(`{"sent":%d}`, sent)} }
	almostTooMany := slices.Repeat([]scriptedAnswer{unknown}, maxFutileResumes-1)
	for _, row := range []struct {
		name         string
		answers      []scriptedAnswer
		want         string
		wantErr      error
		wantStatus   int
		wantRequests string // the last ones
		wantCount    int
	}{
		{name: "an upload", answers: []scriptedAnswer{broken, has(12), done}, want: "done", wantRequests: "PUT 0123456789abcd, GET, POST received=0&sent=12 cd", wantCount: 3},
		{
			name: "a response", answers: []scriptedAnswer{{body: "all of it is d", isCut: true}, has(14), {body: "one"}},
			want: "all of it is done", wantRequests: "POST received=14&sent=14", wantCount: 3,
		},
		{name: "a response that cannot be resumed", answers: []scriptedAnswer{{body: "d", isCut: true, isOther: true}}, want: "d", wantErr: io.ErrUnexpectedEOF, wantCount: 1},
		{
			name: "a second break", answers: []scriptedAnswer{broken, has(12), broken, has(1), done},
			want: "done", wantRequests: "GET, POST received=0&sent=12 cd", wantCount: 5,
		},
		{
			name: "a balancer of two nodes", answers: []scriptedAnswer{broken, unknown, has(12), unknown, done},
			want: "done", wantRequests: "POST received=0&sent=12 cd, POST received=0&sent=12 cd", wantCount: 5,
		},
		{
			name: "responses without a byte", answers: slices.Repeat([]scriptedAnswer{{isCut: true}, has(0)}, maxFutileResumes+1),
			wantErr: io.ErrUnexpectedEOF, wantRequests: "DELETE", wantCount: 2*maxFutileResumes + 2,
		},
		{name: "the handler's verdict", answers: []scriptedAnswer{broken, has(12), {status: http.StatusNotFound}}, wantStatus: http.StatusNotFound, wantCount: 3},
		{
			name: "a proxy's failure is no verdict", answers: []scriptedAnswer{broken, has(12), {status: http.StatusBadGateway, body: "no node"}, has(12), done},
			want: "done", wantCount: 5,
		},
		{
			name: "nor is another server's", answers: []scriptedAnswer{{body: "d", isCut: true}, has(14), {err: ErrNotFlotilla}},
			want: "d", wantErr: io.ErrUnexpectedEOF, wantRequests: "DELETE", wantCount: 4,
		},
		{name: "a hung node is not asked to cancel", answers: []scriptedAnswer{{err: progress.StallError{}}}, wantErr: progress.StallError{}, wantRequests: "GET", wantCount: 2},
		{
			name: "a stall after the node has taken bytes", answers: []scriptedAnswer{broken, has(12), {err: progress.StallError{}}, has(12), done},
			want: "done", wantCount: 5,
		},
		{
			name: "a stall after bytes of the response", answers: []scriptedAnswer{{body: "d", isCut: true, cutBy: progress.StallError{}}, has(14), {body: "one"}},
			want: "done", wantCount: 3,
		},
		{name: "a lost transfer", answers: []scriptedAnswer{broken, unknown}, wantErr: io.ErrUnexpectedEOF, wantRequests: "GET, DELETE", wantCount: maxFutileResumes + 2},
		{
			name: "progress after many attempts", answers: slices.Concat([]scriptedAnswer{broken}, almostTooMany, []scriptedAnswer{has(1), unknown, done}),
			want: "done", wantCount: maxFutileResumes + 3,
		},
		{
			name: "no progress after as many", answers: slices.Concat([]scriptedAnswer{broken}, almostTooMany, []scriptedAnswer{has(0), unknown, done}),
			wantErr: io.ErrUnexpectedEOF, wantRequests: "DELETE", wantCount: maxFutileResumes + 3,
		},
		{
			name:    "a byte of the response after as many",
			answers: slices.Concat([]scriptedAnswer{broken}, almostTooMany, []scriptedAnswer{has(0), {body: "d", isCut: true}, has(0), {body: "one"}}),
			want:    "done", wantCount: maxFutileResumes + 4,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			node := &scriptedNode{answers: row.answers}
			got, err := callScripted(t, node)

			isWantedErr := errors.Is(err, row.wantErr) || row.wantStatus != 0
			if got != row.want || !isWantedErr || StatusCode(err) != row.wantStatus {
				t.Errorf("%s: %q, %v; want %q, %v and the status %d", row.name, got, err, row.want, row.wantErr, row.wantStatus)
			}
			if requests := strings.Join(node.requests, ", "); !strings.HasSuffix(requests, row.wantRequests) || len(node.requests) != row.wantCount {
				t.Errorf("%s sends %q, want %d requests that end with %q", row.name, requests, row.wantCount, row.wantRequests)
			}
			if node.cutOpen != 0 {
				t.Errorf("%s leaves %d broken responses open, want none", row.name, node.cutOpen)
			}
		})
	}
}

// callScripted sends "0123456789abcd" to node, and returns the response.
func callScripted(t *testing.T, node *scriptedNode) (string, error) {
	c := New(Config{Server: "http://localhost", HTTPClient: node, OnProgress: func(p Progress) { node.step = p.Step }})
	r := request{method: http.MethodPut, path: "/upload", body: strings.NewReader("0123456789abcd"), waitsForCopies: true}
	response, err := c.openResumable(t.Context(), r, time.Minute)
	if err != nil {
		return "", err
	}
	defer response.Close()

	if n, err := response.Read(nil); n != 0 || err != nil {
		t.Errorf("an empty read gives %d, %v; want nothing", n, err)
	}
	got, err := io.ReadAll(iotest.OneByteReader(response))
	return string(got), err
}

func TestCallShowsThatItReconnectsOnlyMeanwhile(t *testing.T) {
	broken := scriptedAnswer{err: io.ErrUnexpectedEOF}
	for _, row := range []struct {
		answers []scriptedAnswer
		want    []string
	}{
		{answers: []scriptedAnswer{broken, {body: `{"sent":1}`}, {body: "done"}}, want: []string{"", "reconnecting", ""}},
		{answers: []scriptedAnswer{{err: progress.StallError{}}}, want: []string{"", "reconnecting"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			node := &scriptedNode{answers: row.answers}

			_, err := callScripted(t, node)

			if !slices.Equal(node.steps, row.want) || node.step != "" {
				t.Errorf("the call shows %q, and %q after its end with %v; want %q, and then nothing", node.steps, node.step, err, row.want)
			}
		})
	}
}

func TestCallWaitsForALinkAsLongAsTheNodeDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &scriptedNode{answers: []scriptedAnswer{{err: io.ErrUnexpectedEOF}, {err: syscall.ENETUNREACH}}}
		began := time.Now()
		_, err := callScripted(t, node)

		waited := time.Since(began)
		if !errors.Is(err, io.ErrUnexpectedEOF) || waited < transfer.Timeout || waited > transfer.Timeout+time.Minute {
			t.Errorf("the call ends with %v after %v, want its first error after %v", err, waited, transfer.Timeout)
		}
		if most := 2 * int(transfer.Timeout/maxResumePause); len(node.requests) > most {
			t.Errorf("it has sent %d requests, want at most %d", len(node.requests), most)
		}
	})
}

func TestEachContactWithTheNodeRestartsTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := scriptedAnswer{err: io.ErrUnexpectedEOF}
		outage := slices.Repeat([]scriptedAnswer{{err: syscall.ENETUNREACH}}, int(transfer.Timeout/maxResumePause*2/3))
		contact := scriptedAnswer{body: `{"sent":1}`}
		node := &scriptedNode{answers: slices.Concat([]scriptedAnswer{broken}, outage, []scriptedAnswer{contact, broken}, outage, []scriptedAnswer{contact, {body: "done"}})}

		if got, err := callScripted(t, node); got != "done" || err != nil {
			t.Errorf("after two outages that exceed the timeout together: %q, %v; want the response", got, err)
		}
	})
}
