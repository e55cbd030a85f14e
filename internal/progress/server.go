package progress

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/lock"
)

const (
	// RequestHeader asks for reports if its value is "1".
	RequestHeader = "Flotilla-Progress"
	// ContentType marks a response that consists of frames.
	ContentType = "application/vnd.flotilla.progress.v1"

	reportInterval = time.Second
	// writeTimeout is how long a client may take to accept one frame.
	writeTimeout = time.Minute
)

// frame is one line of a response. Exactly one of Progress, Status, Data and End is set.
type frame struct {
	Progress *Report     `json:"progress,omitempty"`
	Status   int         `json:"status,omitempty"`
	Header   http.Header `json:"header,omitempty"`
	Data     int64       `json:"data,omitempty"`
	End      bool        `json:"end,omitempty"`
}

// Serve returns the writer and the request that a handler must use in place of w and r, so that the
// client gets reports if it has asked for them. The handler must call finish before it returns, with
// false if its response is cut short; further calls with false do nothing. r must have no body; see ServeWithBody.
func Serve(w http.ResponseWriter, r *http.Request) (_ http.ResponseWriter, _ *http.Request, finish func(isComplete bool)) {
	return ServeWithBody(w, r, func() bool { return true })
}

// ServeWithBody is like Serve, but sends no report before isBodyRead returns true. HTTP/1 cannot read a
// request after its response has begun.
func ServeWithBody(w http.ResponseWriter, r *http.Request, isBodyRead func() bool) (_ http.ResponseWriter, _ *http.Request, finish func(isComplete bool)) {
	if r.Header.Get(RequestHeader) != "1" || r.Method == http.MethodHead {
		return w, r, func(bool) {}
	}
	fw := &frameWriter{to: w, header: w.Header().Clone()}
	t := new(tracker)
	finished := make(chan struct{})
	var reporting sync.WaitGroup
	reporting.Go(func() {
		tick := time.NewTicker(reportInterval)
		defer tick.Stop()
		for {
			select {
			case <-finished:
				return
			case <-tick.C:
			}
			if report, hasAdvanced := t.pollProgress(); hasAdvanced && isBodyRead() {
				fw.writeReport(report)
			}
		}
	})
	stopReports := sync.OnceFunc(func() {
		close(finished)
		reporting.Wait()
	})
	return fw, r.WithContext(context.WithValue(r.Context(), trackerKey{}, t)), func(isComplete bool) {
		stopReports()
		if isComplete {
			fw.writeEnd()
		}
	}
}

// frameWriter is the handler's http.ResponseWriter. It passes the response on as it is, or in frames.
type frameWriter struct {
	to     http.ResponseWriter
	header http.Header // the handler's own, because a report may send the header of to at any time

	mu        lock.Mutex // held while the client keeps a write waiting
	hasStatus bool       // the handler has written its header
	isFramed  bool
	hasData   bool // the handler has written since the last report was due
	// hasClearedDeadline is set if a report has cleared the write deadline since the last Write. The
	// handler may have set that deadline for a Write that was waiting for mu.
	hasClearedDeadline bool
}

// Header implements http.ResponseWriter.
func (w *frameWriter) Header() http.Header { return w.header }

// Unwrap lets http.ResponseController set deadlines.
func (w *frameWriter) Unwrap() http.ResponseWriter { return w.to }

// FlushError lets http.ResponseController flush.
func (w *frameWriter) FlushError() error {
	w.WriteHeader(http.StatusOK)
	w.mu.Lock()
	defer w.mu.Unlock()
	return http.NewResponseController(w.to).Flush()
}

// WriteHeader implements http.ResponseWriter. A successful response of unknown length is always framed,
// because it may need reports between its bytes.
func (w *frameWriter) WriteHeader(status int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasStatus || status < http.StatusOK {
		return
	}
	w.hasStatus = true
	if w.isFramed || (status == http.StatusOK && w.header.Get("Content-Length") == "") {
		_ = w.writeFrame(frame{Status: status, Header: w.header}, nil) // the next write fails too
		return
	}
	maps.Copy(w.to.Header(), w.header)
	w.to.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *frameWriter) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isFramed || len(p) == 0 {
		return w.to.Write(p)
	}
	w.hasData = true
	if w.hasClearedDeadline {
		w.hasClearedDeadline = false
		control := http.NewResponseController(w.to)
		_ = control.SetWriteDeadline(time.Now().Add(writeTimeout))
		defer control.SetWriteDeadline(time.Time{})
	}
	if err := w.writeFrame(frame{Data: int64(len(p))}, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// writeReport sends a progress report. If data was written since the last report, it only flushes that data,
// which also shows the client that the work is advancing.
func (w *frameWriter) writeReport(report Report) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hasStatus && !w.isFramed {
		return
	}
	control := http.NewResponseController(w.to)
	_ = control.SetWriteDeadline(time.Now().Add(writeTimeout)) // not every writer has deadlines
	if !w.hasData {
		_ = w.writeFrame(frame{Progress: &report}, nil) // a broken connection cancels the request
	}
	w.hasData = false
	w.hasClearedDeadline = true
	_ = control.Flush()
	_ = control.SetWriteDeadline(time.Time{})
}

func (w *frameWriter) writeEnd() {
	w.WriteHeader(http.StatusOK)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isFramed {
		control := http.NewResponseController(w.to)
		_ = control.SetWriteDeadline(time.Now().Add(writeTimeout))
		defer control.SetWriteDeadline(time.Time{})
		_ = w.writeFrame(frame{End: true}, nil) // the client notices a missing end
	}
}

// writeFrame writes f and its data. The caller holds w.mu.
func (w *frameWriter) writeFrame(f frame, data []byte) error {
	if !w.isFramed {
		w.isFramed = true
		h := w.to.Header()
		h.Set("Content-Type", ContentType)
		h.Set("Cache-Control", "no-store, no-transform")
		h.Set("X-Accel-Buffering", "no") // nginx would hold the reports back until its buffer is full
		w.to.WriteHeader(http.StatusOK)
	}
	err := json.NewEncoder(w.to).Encode(f)
	if err == nil {
		_, err = w.to.Write(data)
	}
	return err
}
