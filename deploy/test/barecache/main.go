// Command barecache is the floor for the speed of a cache. It hashes and stores each response of a registry while it passes
// that on, and serves the file from then on. It verifies and syncs nothing.
package main

import (
	"crypto/sha256"
	"flag"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"
)

type cache struct{ origin, folder string }

func main() {
	var c cache
	listen := flag.String("listen", "127.0.0.1:0", "address to listen on")
	flag.StringVar(&c.origin, "origin", "", "HOST:PORT of the registry")
	flag.StringVar(&c.folder, "folder", "", "folder for the files")
	flag.Parse()
	server := http.Server{Addr: *listen, Handler: c, ReadHeaderTimeout: time.Minute}
	log.Fatal(server.ListenAndServe())
}

func (c cache) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := filepath.Join(c.folder, url.PathEscape(r.URL.Path))
	if _, err := os.Stat(name); err == nil {
		http.ServeFile(w, r, name)
		return
	}
	if err := c.fillFile(w, r, name); err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
	}
}

func (c cache) fillFile(w http.ResponseWriter, r *http.Request, name string) error {
	req, err := http.NewRequestWithContext(r.Context(), http.MethodGet, "http://"+c.origin+r.URL.Path, nil)
	if err != nil {
		return err
	}
	req.Header = r.Header
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	file, err := os.Create(name)
	if err != nil {
		return err
	}
	defer file.Close()
	w.Header()["Content-Length"] = resp.Header["Content-Length"]
	_, err = io.CopyBuffer(io.MultiWriter(sha256.New(), file, w), resp.Body, make([]byte, 256<<10))
	return err
}
