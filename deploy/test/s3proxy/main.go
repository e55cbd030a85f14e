// Command s3proxy stands in front of an S3 server, logs each request, and adds the fault that a file names. The file has
// the fault's name, and optionally a space and a text that the path must contain.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

// brokenOffset is where the fault "broken" ends each object.
const brokenOffset = 1 << 19

type proxy struct {
	backend   string // HOST:PORT
	faultFile string
	requests  atomic.Int64
}

func main() {
	var p proxy
	listen := flag.String("listen", "127.0.0.1:0", "address to listen on")
	flag.StringVar(&p.backend, "backend", "", "HOST:PORT of the S3 server")
	flag.StringVar(&p.faultFile, "fault-file", "", "file with one of: down, silent, throttled, denied, archived, expiring, broken")
	flag.Parse()
	server := http.Server{Addr: *listen, Handler: &p, ReadHeaderTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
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
	switch {
	case fault == "down":
		panic(http.ErrAbortHandler)
	case fault == "silent":
		<-r.Context().Done()
	case fault == "throttled" && p.requests.Add(1)%3 == 0:
		writeError(w, http.StatusServiceUnavailable, "SlowDown")
	case fault == "denied":
		writeError(w, http.StatusForbidden, "AccessDenied")
	case fault == "archived" && r.Method == http.MethodGet: // HEAD succeeds for an archived object
		writeError(w, http.StatusForbidden, "InvalidObjectState")
	default:
		p.forward(w, r, fault)
	}
}

func (p *proxy) forward(w http.ResponseWriter, r *http.Request, fault string) {
	forwarder := httputil.ReverseProxy{FlushInterval: -1}
	forwarder.Rewrite = func(r *httputil.ProxyRequest) { // the header Host stays, because it is signed
		r.Out.URL.Scheme = "http"
		r.Out.URL.Host = p.backend
	}
	forwarder.ModifyResponse = func(resp *http.Response) error {
		switch fault {
		case "expiring":
			resp.Header.Set("X-Amz-Expiration", `expiry-date="Fri, 01 Jan 2100 00:00:00 GMT", rule-id="monthly"`)
		case "broken":
			var offset int64
			_, _ = fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &offset) // 0 without a range
			resp.Body = struct {
				io.Reader
				io.Closer
			}{io.LimitReader(resp.Body, brokenOffset-offset), resp.Body}
		}
		return nil
	}
	forwarder.ServeHTTP(w, r)
}

func writeError(w http.ResponseWriter, status int, code string) {
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>a fault of s3proxy</Message></Error>", code)
}
