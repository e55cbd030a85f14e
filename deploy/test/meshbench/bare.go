package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// pieceSize is how many bytes the bare node reads, hashes and writes at once.
const pieceSize = 256 << 10

// bareNode is the floor for the CPU that a blob costs: TLS between nodes, one SHA-256 and one synced
// write at each. It passes bytes on from the buffer that received them, and handles no failure. It
// speaks just enough of the registry API for the client in cpu.go.
type bareNode struct {
	dir  string
	next string // the peer address of the node that gets each push and has each missing blob, or ""
}

// serveBare runs a bare node until the process ends.
func serveBare(dir, public, peer, next string) error {
	pub, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, pub, key)
	if err != nil {
		return err
	}
	ln, err := tls.Listen("tcp", peer, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}})
	if err != nil {
		return err
	}
	n := bareNode{dir, next}
	go func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			_ = n.servePeer(conn) // the other node reports a short transfer
			_ = conn.Close()
		}
	}()
	return (&http.Server{Addr: public, Handler: n, ReadHeaderTimeout: time.Minute}).ListenAndServe()
}

// ServeHTTP serves the client.
func (n bareNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var err error
	switch r.Method {
	case http.MethodPost:
		w.Header().Set("Location", r.URL.Path)
	case http.MethodPut:
		err = n.push(r.URL.Query().Get("digest"), r.ContentLength, r.Body)
	case http.MethodGet:
		err = n.pull(filepath.Base(r.URL.Path), w)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

// servePeer handles one request of callNext.
func (n bareNode) servePeer(conn io.ReadWriter) error {
	var digest string
	var size int64
	if _, err := fmt.Fscanln(conn, &digest, &size); err != nil {
		return err
	}
	if size >= 0 {
		if err := n.push(digest, size, conn); err != nil {
			return err
		}
		_, err := conn.Write([]byte{1})
		return err
	}
	f, err := os.Open(blobPath(n.dir, digest))
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.CopyBuffer(conn, struct{ io.Reader }{f}, make([]byte, pieceSize))
	return err
}

// callNext announces a blob of size bytes to the next node, or with a negative size asks for it.
func (n bareNode) callNext(digest string, size int64) (*tls.Conn, error) {
	conn, err := tls.Dial("tcp", n.next, &tls.Config{InsecureSkipVerify: true}) // another bare node, on loopback
	if err == nil {
		_, err = fmt.Fprintln(conn, digest, size)
	}
	return conn, err
}

func (n bareNode) push(digest string, size int64, r io.Reader) error {
	r = io.LimitReader(r, size)
	if n.next == "" {
		return n.store(digest, r, io.Discard)
	}
	conn, err := n.callNext(digest, size)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := n.store(digest, r, conn); err != nil {
		return err
	}
	_, err = io.ReadFull(conn, make([]byte, 1))
	return err
}

func (n bareNode) pull(digest string, w http.ResponseWriter) error {
	conn, err := n.callNext(digest, -1)
	if err != nil {
		return err
	}
	defer conn.Close()
	w.Header().Set("Content-Length", strconv.Itoa(blobSize))
	return n.store(digest, conn, w)
}

// store hashes r, writes it to a file and to also, and syncs the file.
func (n bareNode) store(digest string, r io.Reader, also io.Writer) error {
	f, err := os.CreateTemp(n.dir, "")
	if err != nil {
		return err
	}
	defer f.Close()
	h := sha256.New()
	all := io.MultiWriter(h, f, also)
	for buf := make([]byte, pieceSize); err == nil; {
		var size int
		size, err = io.ReadFull(r, buf)
		if _, err := all.Write(buf[:size]); err != nil {
			return err
		}
	}
	if fmt.Sprintf("sha256:%x", h.Sum(nil)) != digest {
		return errors.New("the content has another digest")
	}
	path := blobPath(n.dir, digest)
	return errors.Join(f.Sync(), os.MkdirAll(filepath.Dir(path), 0o700), os.Rename(f.Name(), path))
}

// blobPath returns where flotilla, and so the bare node, keeps a blob.
func blobPath(dir, digest string) string {
	hex := filepath.Base(strings.TrimPrefix(digest, "sha256:"))
	return filepath.Join(dir, "blobs", "sha256", hex[:min(2, len(hex))], hex)
}
