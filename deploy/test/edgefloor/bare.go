//go:build unix

package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
)

// messageSize is about that of a list's difference, and of a report, in bytes.
const messageSize = 400

// list is one version of a bare node's list.
type list struct {
	version  int
	replaced chan struct{}
}

// serveBare runs one node until standard input ends. It prints the node's URL first.
func serveBare() error {
	var current atomic.Pointer[list]
	current.Store(&list{replaced: make(chan struct{})})
	answer, routes := make([]byte, messageSize), http.NewServeMux()
	routes.HandleFunc("GET /list/{have}", func(w http.ResponseWriter, r *http.Request) {
		if l := current.Load(); r.PathValue("have") == strconv.Itoa(l.version) {
			select {
			case <-l.replaced:
			case <-r.Context().Done():
			}
		}
		_, _ = w.Write(answer)
	})
	routes.HandleFunc("PUT /report", func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.WriteHeader(http.StatusNoContent)
	})
	routes.HandleFunc("POST /change", func(http.ResponseWriter, *http.Request) {
		old := current.Load()
		current.Store(&list{old.version + 1, make(chan struct{})})
		close(old.replaced)
	})
	routes.HandleFunc("GET /cpu", func(w http.ResponseWriter, _ *http.Request) {
		var usage syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // fails only for invalid arguments
		fmt.Fprint(w, usage.Utime.Nano()+usage.Stime.Nano())
	})
	server := httptest.NewUnstartedServer(routes)
	server.EnableHTTP2 = true
	server.StartTLS()
	fmt.Println(server.URL)
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}
