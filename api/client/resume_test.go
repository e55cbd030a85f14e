package client_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/client"
)

// bufferedNode reads an upload at 1 MiB/s, from buffers that take any amount at once. Its first connection breaks at the end
// of the body, and loses what is in them.
type bufferedNode struct {
	began time.Time
	sent  atomic.Int64 // bytes that the client has written to the first connection
	read  atomic.Int64 // bytes that the node had read at the break
	rest  []byte       // the body of the second connection
}

func (n *bufferedNode) countRead() int64 {
	if read := n.read.Load(); read > 0 {
		return read
	}
	return min(n.sent.Load(), time.Since(n.began).Milliseconds()<<10+1)
}

func (n *bufferedNode) Write(p []byte) (int, error) {
	n.sent.Add(int64(len(p)))
	return len(p), nil
}

func (n *bufferedNode) Do(req *http.Request) (_ *http.Response, err error) {
	w := httptest.NewRecorder()
	w.Header().Set("Flotilla-Transfer", req.Header.Get("Flotilla-Transfer"))
	switch req.Method {
	case http.MethodPut:
		httptrace.ContextClientTrace(req.Context()).GotConn(httptrace.GotConnInfo{})
		_, err = io.Copy(n, req.Body)
		n.read.Store(n.countRead())
		return nil, errors.Join(err, io.ErrUnexpectedEOF)
	case http.MethodGet:
		fmt.Fprintf(w, `{"sent":%d}`, n.countRead())
	case http.MethodPost:
		n.rest, err = io.ReadAll(req.Body)
		fmt.Fprint(w, "{}")
	}
	return w.Result(), err
}

func TestUploadStaysWithinWhatItCanSendAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		blob := make([]byte, 24<<20)
		node := &bufferedNode{began: time.Now()}
		c := client.New(client.Config{Server: "http://localhost", HTTPClient: node})

		err := c.RestoreBlob(t.Context(), "app", digest.FromString("blob"), struct{ io.Reader }{bytes.NewReader(blob)})

		if got := int(node.read.Load()) + len(node.rest); err != nil || got != len(blob) {
			t.Errorf("the node has %d of %d bytes, and the error is %v", got, len(blob), err)
		}
	})
}
