package registrytest

import (
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/time/rate"
)

// Fault describes a failure to inject. The zero value injects nothing.
type Fault struct {
	// On lists the affected kinds of request: ping, token, manifests, blobs, storage, tags,
	// referrers. Empty means all. Faults in content apply to blobs, whether the API or the storage
	// sends them.
	On []string
	// Times is the number of responses that are affected; 0 means all.
	Times int

	Down       bool          // close the connection without a response
	Status     int           // respond with this status
	WebPage    bool          // send Status with an HTML page, as a firewall or captive portal does
	RetryAfter time.Duration // send a Retry-After header, in whole seconds
	// Hold delays responses until it is closed. A blob response stalls after half of its bytes.
	Hold <-chan struct{}

	Cut      int  // close the connection after this many bytes of a blob
	Truncate int  // omit this many bytes at the end of a blob, in a response that looks complete
	Corrupt  bool // flip one bit in each blob
	NoRange  bool // ignore the Range header
	// Unsatisfiable selects the Range headers that are answered with 416. If nil, every valid range
	// is served.
	Unsatisfiable func(span string) bool
	NoLength      bool // omit Content-Length

	NoDigest    bool // omit Docker-Content-Digest
	NoChallenge bool // omit WWW-Authenticate, except at /v2/
}

// Break injects f into all later responses, and replaces the previous fault.
func (s *Server) Break(f Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = f
	s.faultHits = 0
}

// nextFault returns the fault for the next response of the given kind, and counts it against Times.
func (s *Server) nextFault(kind string) Fault {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.fault
	if (len(f.On) > 0 && !slices.Contains(f.On, kind)) || (f.Times > 0 && s.faultHits == f.Times) {
		return Fault{}
	}
	s.faultHits++
	return f
}

// intercept applies the faults that delay or replace a whole response. It reports whether it has
// written the response.
func (f Fault) intercept(w http.ResponseWriter, q *http.Request, sendsBytes bool) bool {
	if f.Hold != nil && !sendsBytes {
		waitOrAbort(q, f.Hold)
	}
	if f.Down {
		panic(http.ErrAbortHandler)
	}
	if f.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(f.RetryAfter/time.Second)))
	}
	if f.WebPage {
		clear(w.Header())
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.WriteHeader(f.Status)
		_, _ = w.Write([]byte("<html><body>This site is blocked.</body></html>")) // fails only if the client has gone
	} else if f.Status != 0 {
		writeError(w, f.Status, "UNAVAILABLE", "a fault")
	}
	return f.Status != 0
}

func waitOrAbort(q *http.Request, until <-chan struct{}) {
	select {
	case <-until:
	case <-q.Context().Done():
		panic(http.ErrAbortHandler)
	}
}

// Counts summarises the requests that a Server has received.
type Counts struct {
	Requests map[string]int            // by method and kind, such as "HEAD manifests"
	Pulls    map[string]int            // manifest downloads, by reference
	Sent     map[digest.Digest]float64 // bytes sent divided by the blob's size; 1 means that it was sent once
	Bytes    int                       // total bytes of all blobs
	Tokens   int                       // tokens issued
	AtOnce   int                       // peak number of concurrent requests
	Agents   map[string]int            // requests by User-Agent
	Strays   []string                  // credentials that were sent to the wrong place
}

// addSent counts n bytes of a blob of the given size. It sums whole bytes, because a sum of fractions can miss 1.
func (c *Counts) addSent(d digest.Digest, n, size int) {
	before := math.Round(c.Sent[d] * float64(size))
	c.Sent[d] = (before + float64(n)) / float64(size)
	c.Bytes += n
}

func newCounts() Counts {
	return Counts{Requests: map[string]int{}, Pulls: map[string]int{}, Sent: map[digest.Digest]float64{}, Agents: map[string]int{}}
}

// Counts returns the statistics since Start or the last Reset.
func (s *Server) Counts() Counts {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.counts
	c.Requests, c.Pulls, c.Sent, c.Agents = maps.Clone(c.Requests), maps.Clone(c.Pulls), maps.Clone(c.Sent), maps.Clone(c.Agents)
	c.Strays = slices.Clone(c.Strays)
	return c
}

// Reset sets all counts to zero.
func (s *Server) Reset() { s.updateCounts(func(c *Counts) { *c = newCounts() }) }

func (s *Server) updateCounts(change func(*Counts)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.counts)
}

func (s *Server) recordStray(format string, args ...any) {
	s.updateCounts(func(c *Counts) { c.Strays = append(c.Strays, fmt.Sprintf(format, args...)) })
}

// trackRequest counts a request, and counts it as running until the returned function is called.
func (s *Server) trackRequest(q *http.Request, kind string) (leave func()) {
	s.updateCounts(func(c *Counts) {
		c.Requests[q.Method+" "+kind]++
		c.Agents[q.UserAgent()]++
		s.running++
		c.AtOnce = max(c.AtOnce, s.running)
	})
	return func() { s.updateCounts(func(*Counts) { s.running-- }) }
}

// Rate limits the blob bytes per second of all responses together, like a link that all clients
// share.
func (s *Server) Rate(perSecond int) { s.link.SetLimit(rate.Limit(perSecond)) }

// linkBurst is the burst size of the rate limit, in bytes. It is large so that a late timer costs no
// bandwidth.
const linkBurst = 256 << 10

// blobWriter writes a blob response. It applies the rate limit and the fault, and counts the bytes.
type blobWriter struct {
	http.ResponseWriter
	q     *http.Request
	link  *rate.Limiter
	fault Fault
	size  int // Content-Length of this response
	sent  int
	count func(n int)
}

func (o *blobWriter) WriteHeader(status int) {
	o.size, _ = strconv.Atoi(o.Header().Get("Content-Length"))
	if o.fault.NoLength {
		o.Header().Del("Content-Length")
	}
	o.ResponseWriter.WriteHeader(status)
	if o.fault.NoLength && o.q.Method != http.MethodHead {
		_ = http.NewResponseController(o.ResponseWriter).Flush() // without a flush, net/http adds Content-Length to a short response
	}
}

func (o *blobWriter) Write(p []byte) (n int, err error) {
	for len(p) > 0 && err == nil {
		piece := len(p)
		if half := o.size / 2; o.fault.Hold != nil && o.sent < half {
			piece = min(piece, half-o.sent)
		} else if o.fault.Hold != nil {
			_ = http.NewResponseController(o.ResponseWriter).Flush()
			waitOrAbort(o.q, o.fault.Hold)
		}
		if o.fault.Cut > 0 {
			piece = min(piece, o.fault.Cut-o.sent)
		}
		piece = min(piece, linkBurst)
		if o.link.WaitN(o.q.Context(), piece) != nil {
			panic(http.ErrAbortHandler)
		}
		o.count(piece) // count first, so that a test that has the bytes also sees the count
		var wrote int
		wrote, err = o.ResponseWriter.Write(p[:piece])
		o.count(wrote - piece)
		o.sent += wrote
		n += wrote
		p = p[piece:]
		if o.fault.Cut > 0 && o.sent == o.fault.Cut {
			_ = http.NewResponseController(o.ResponseWriter).Flush()
			panic(http.ErrAbortHandler)
		}
	}
	return n, err
}
