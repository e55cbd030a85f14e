package once

import (
	"maps"
	"net/http"
)

// maxBodySize limits a recorded response. The pages that answer a form have a few kilobytes.
const maxBodySize = 64 << 10

// Response is what a request was answered, and to whom.
type Response struct {
	Account string

	status int
	header http.Header
	body   []byte
}

// SetsCookie reports whether the response has begun or ended a session.
func (r *Response) SetsCookie() bool { return r.header.Get("Set-Cookie") != "" }

// Send writes the response again. A header that w already has, such as the ID of its request, stays.
func (r *Response) Send(w http.ResponseWriter) {
	header := r.header.Clone()
	maps.Copy(header, w.Header())
	maps.Copy(w.Header(), header)

	w.WriteHeader(r.status)
	_, _ = w.Write(r.body) // the client may repeat its request once more
}

// Recorder keeps a copy of a response, also if its client has left.
type Recorder struct {
	http.ResponseWriter
	response   Response
	isTooLarge bool
}

// WriteHeader implements http.ResponseWriter. The handler must call it before it writes.
func (r *Recorder) WriteHeader(status int) {
	r.response.status = status
	r.response.header = r.Header().Clone()
	r.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (r *Recorder) Write(b []byte) (int, error) {
	r.isTooLarge = r.isTooLarge || len(r.response.body)+len(b) > maxBodySize
	if !r.isTooLarge {
		r.response.body = append(r.response.body, b...)
	}
	return r.ResponseWriter.Write(b)
}

// Unwrap lets http.ResponseController reach the connection.
func (r *Recorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// Result returns the response that account got, or nil if there was none or it is too large to keep.
func (r *Recorder) Result(account string) *Response {
	if r.response.status == 0 || r.isTooLarge {
		return nil
	}
	response := r.response
	response.Account = account
	return &response
}
