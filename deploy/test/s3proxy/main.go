// Command s3proxy stands in front of an S3 server, logs each request and the size of its response, and adds the fault that
// a file names. The file has the fault's name, and optionally a space and a text that the path must contain.
//
//	down, silent        the connection ends, or gets no response
//	throttled           every third request gets SlowDown
//	overloaded          every request gets SlowDown
//	denied, archived    AccessDenied; InvalidObjectState for a GET
//	expiring            responses announce an expiry, as at Amazon
//	expiring-at-google  the same with Google's header
//	rule-at-google      the bucket has a lifecycle rule in Google's form, which deletes all objects
//	noncurrent-at-ceph  it has one for noncurrent versions, which responses announce for current ones
//	rules-denied        AccessDenied for its lifecycle rules
//	missing             NoSuchKey for a GET
//	changed             the first bytes of a whole object are wrong
//	chunked             the response to a GET has no Content-Length
//	broken              bodies end at 512 KiB
//	slow                bodies arrive at 8 kB/s, until the fault ends
//	distant             60 ms for a request and 70 MB/s for a response, as at a hosted bucket
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
)

const (
	brokenOffset          = 1 << 19 // where the fault "broken" ends each object
	slowBytesPerSecond    = 8e3
	distantBytesPerSecond = 70e6
	distantDelay          = 60 * time.Millisecond
)

const (
	googleRule = "<Action><Delete/></Action><Condition><Age>30</Age></Condition>"
	cephRule   = "<ID>old</ID><Status>Enabled</Status><NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays></NoncurrentVersionExpiration>"
)

func writeRule(w io.Writer, rule string) {
	fmt.Fprintf(w, "<LifecycleConfiguration><Rule>%s</Rule></LifecycleConfiguration>", rule)
}

type proxy struct {
	backend   string // HOST:PORT
	transport http.RoundTripper
	faultFile string
	requests  atomic.Int64
}

func main() {
	p := proxy{transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true}}
	listen := flag.String("listen", "127.0.0.1:0", "address to listen on")
	flag.StringVar(&p.backend, "backend", "", `HOST:PORT of the S3 server (default: one in memory, with the bucket "bucket")`)
	flag.StringVar(&p.faultFile, "fault-file", "", "file that names the fault")
	flag.Parse()
	if p.backend == "" {
		p.transport = memoryTransport{fakes3.New()}
	}

	server := http.Server{Addr: *listen, Handler: &p, ReadHeaderTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
}

// memoryTransport buffers the responses of a fake server, whose writes must not block.
type memoryTransport struct{ server *fakes3.Server }

func (t memoryTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	t.server.ServeHTTP(recorder, r)
	return recorder.Result(), nil
}

func (p *proxy) readFault(path string) string {
	text, _ := os.ReadFile(p.faultFile) // no file, no fault
	fault, selector, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	if !strings.Contains(path, selector) {
		return ""
	}
	return fault
}

func (p *proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	fault := p.readFault(r.URL.Path)
	log.Printf("%s %s range=%s fault=%s", r.Method, r.URL.Path, r.Header.Get("Range"), fault)

	isForRules := r.URL.Query().Has("lifecycle")
	switch {
	case fault == "down":
		panic(http.ErrAbortHandler)
	case fault == "silent":
		<-r.Context().Done()
	case fault == "overloaded", fault == "throttled" && p.requests.Add(1)%3 == 0:
		fakes3.Refuse(w, http.StatusServiceUnavailable, "SlowDown")
	case fault == "rule-at-google" && isForRules:
		writeRule(w, googleRule)
	case fault == "noncurrent-at-ceph" && isForRules:
		writeRule(w, cephRule)
	case fault == "missing" && r.Method == http.MethodGet:
		fakes3.Refuse(w, http.StatusNotFound, "NoSuchKey")
	case fault == "denied", fault == "rules-denied" && isForRules:
		fakes3.Refuse(w, http.StatusForbidden, "AccessDenied")
	case fault == "archived" && r.Method == http.MethodGet: // HEAD succeeds for an archived object
		fakes3.Refuse(w, http.StatusForbidden, "InvalidObjectState")
	default:
		p.forward(w, r, fault)
	}
}

func (p *proxy) forward(w http.ResponseWriter, r *http.Request, fault string) {
	forwarder := httputil.ReverseProxy{Transport: p.transport, FlushInterval: -1}
	forwarder.Rewrite = func(r *httputil.ProxyRequest) { // the header Host stays, because it is signed
		r.Out.URL.Scheme = "http"
		r.Out.URL.Host = p.backend
	}
	forwarder.ModifyResponse = func(resp *http.Response) error {
		body := &loggedBody{reader: resp.Body, closer: resp.Body, path: r.URL.Path}
		switch fault {
		case "expiring":
			resp.Header.Set("X-Amz-Expiration", `expiry-date="Fri, 01 Jan 2100 00:00:00 GMT", rule-id="monthly"`)
		case "expiring-at-google":
			resp.Header.Set("X-Goog-Expiration", "Fri, 01 Jan 2100 00:00:00 GMT")
		case "noncurrent-at-ceph":
			resp.Header.Set("X-Amz-Expiration", `expiry-date="Fri, 01 Jan 2100 00:00:00 GMT", rule-id="old"`)
		case "changed":
			if r.Method == http.MethodGet && resp.StatusCode == http.StatusOK {
				skipped, _ := io.CopyN(io.Discard, resp.Body, 4) // the next read fails too
				body.reader = io.MultiReader(strings.NewReader("!!!!"[:skipped]), resp.Body)
			}
		case "chunked":
			if r.Method == http.MethodGet {
				resp.Header.Del("Content-Length")
				resp.ContentLength = -1
			}
		case "broken":
			var offset int64
			_, _ = fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &offset) // 0 without a range
			body.reader = io.LimitReader(resp.Body, brokenOffset-offset)
		case "slow":
			body.reader = paceReader(resp.Body, slowBytesPerSecond, func() bool { return p.readFault(r.URL.Path) == fault })
		case "distant":
			time.Sleep(distantDelay)
			body.reader = paceReader(resp.Body, distantBytesPerSecond, func() bool { return true })
		}
		resp.Body = body
		return nil
	}
	forwarder.ServeHTTP(w, r)
}

// loggedBody logs its size when it is closed.
type loggedBody struct {
	reader io.Reader
	closer io.Closer
	path   string
	size   int64
}

func (b *loggedBody) Read(p []byte) (int, error) {
	n, err := b.reader.Read(p)
	b.size += int64(n)
	return n, err
}

func (b *loggedBody) Close() error {
	log.Printf("sent %d of %s", b.size, b.path)
	return b.closer.Close()
}

// maxPacingCredit is how much lost time a paced reader makes up for, as the buffers of a connection would.
const maxPacingCredit = distantDelay

// pacedReader limits its rate for as long as isLimited returns true.
type pacedReader struct {
	reader         io.Reader
	bytesPerSecond float64
	isLimited      func() bool
	due            time.Time // when the bytes that were read so far may have arrived
}

func paceReader(r io.Reader, bytesPerSecond float64, isLimited func() bool) io.Reader {
	return &pacedReader{reader: r, bytesPerSecond: bytesPerSecond, isLimited: isLimited, due: time.Now()}
}

func (r *pacedReader) Read(p []byte) (int, error) {
	if !r.isLimited() {
		return r.reader.Read(p)
	}

	n, err := r.reader.Read(p[:min(len(p), int(r.bytesPerSecond))])
	if earliest := time.Now().Add(-maxPacingCredit); r.due.Before(earliest) {
		r.due = earliest
	}
	r.due = r.due.Add(time.Duration(float64(n) / r.bytesPerSecond * float64(time.Second)))
	time.Sleep(time.Until(r.due))
	return n, err
}
