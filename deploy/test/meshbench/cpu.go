package main

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	blobSize = 64 << 20
	gib      = 1 << 30
	// ticksPerSecond is the unit of the CPU times in /proc.
	ticksPerSecond = 100
)

// node is a registry process, given as ADDRESS,PID,DIR.
type node struct{ addr, pid, dir string }

// printTransferCPU prints the CPU seconds per GiB that all nodes together spend on work:
//
//	put, patch                      push to the first node: POST and PUT, or POST, PATCH and PUT
//	put-balanced, patch-balanced    the same, with each request at the next node
//	pull                            the first pull at the first node, of a blob that the last node has
//
// A push counts until every node has its copy.
func printTransferCPU(work, blobs string, specs []string) error {
	count, err := strconv.Atoi(blobs)
	if err != nil {
		return err
	}
	var nodes []node
	for _, spec := range specs {
		parts := strings.SplitN(spec, ",", 3)
		if len(parts) != 3 {
			return fmt.Errorf("%q is not ADDRESS,PID,DIR", spec)
		}
		nodes = append(nodes, node{parts[0], parts[1], parts[2]})
	}
	content := make([]byte, blobSize)
	_, _ = rand.Read(content) // never fails
	var ticks int64
	for range count {
		_, _ = rand.Read(content[:16])
		used, err := measureTransfer(work, nodes, content)
		if err != nil {
			return err
		}
		ticks += used
	}
	fmt.Printf("%.3f\n", float64(ticks)/ticksPerSecond*gib/float64(count*blobSize))
	return nil
}

// measureTransfer returns the ticks that work takes for one blob, and deletes the blob.
func measureTransfer(work string, nodes []node, content []byte) (int64, error) {
	digest := fmt.Sprintf("sha256:%x", sha256.Sum256(content))
	blobURL := "http://" + nodes[0].addr + "/v2/bench/blobs/" + digest
	style, isBalanced := strings.CutSuffix(work, "-balanced")
	entries := nodes[:1]
	if isBalanced {
		entries = nodes
	}
	transfer := func() error { return push(entries, style == "patch", digest, content) }
	if work == "pull" {
		if err := push(nodes[len(nodes)-1:], false, digest, content); err != nil {
			return 0, err
		}
		transfer = func() error { _, err := send(http.MethodGet, blobURL, nil); return err }
	}
	before, err := usedTicks(nodes)
	if err != nil {
		return 0, err
	}
	if err := transfer(); err != nil {
		return 0, err
	}
	if err := awaitCopies(nodes, digest); err != nil {
		return 0, err
	}
	after, err := usedTicks(nodes)
	if err != nil {
		return 0, err
	}
	if _, err := send(http.MethodDelete, blobURL, nil); err != nil { // first, or the mesh would repair the copies
		return 0, err
	}
	for _, n := range nodes {
		_ = os.Remove(blobPath(n.dir, digest)) // only saves space
	}
	return after - before, nil
}

// push uploads a blob, and sends each request to the next of nodes.
func push(nodes []node, usesPatch bool, digest string, content []byte) error {
	turn := 0
	at := func(path string) string {
		turn++
		return "http://" + nodes[(turn-1)%len(nodes)].addr + path
	}
	path, err := send(http.MethodPost, at("/v2/bench/blobs/uploads/"), nil)
	body := io.Reader(bytes.NewReader(content))
	if err == nil && usesPatch {
		path, err = send(http.MethodPatch, at(path), struct{ io.Reader }{body}) // without a length, as docker sends it
		body = nil
	}
	if err == nil {
		_, err = send(http.MethodPut, at(path+"?digest="+digest), body)
	}
	return err
}

// send makes a request, reads the response, and returns the path of its Location.
func send(method, to string, body io.Reader) (string, error) {
	req, err := http.NewRequest(method, to, body)
	if err != nil {
		return "", err
	}
	resp, err := (&http.Client{Timeout: 2 * time.Minute}).Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1024)) // the status is reported in any case
		return "", fmt.Errorf("%s %s: %s: %s", method, to, resp.Status, text)
	}
	if _, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, resp.Body, make([]byte, pieceSize)); err != nil {
		return "", err
	}
	location, err := url.Parse(resp.Header.Get("Location"))
	if err != nil {
		return "", err
	}
	return location.Path, nil
}

// awaitCopies waits until every node has the blob on its disk.
func awaitCopies(nodes []node, digest string) error {
	for deadline := time.Now().Add(time.Minute); len(nodes) > 0; {
		switch _, err := os.Stat(blobPath(nodes[0].dir, digest)); {
		case err == nil:
			nodes = nodes[1:]
		case time.Now().After(deadline):
			return err
		default:
			time.Sleep(5 * time.Millisecond)
		}
	}
	return nil
}

// usedTicks returns the user and system time of the nodes' processes.
func usedTicks(nodes []node) (sum int64, err error) {
	for _, n := range nodes {
		stat, err := os.ReadFile("/proc/" + n.pid + "/stat")
		if err != nil {
			return 0, err
		}
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		for _, field := range fields[11:13] { // utime and stime in proc(5)
			ticks, err := strconv.ParseInt(field, 10, 64)
			if err != nil {
				return 0, err
			}
			sum += ticks
		}
	}
	return sum, nil
}

// printHashCPU prints the CPU seconds that SHA-256 takes for one GiB.
func printHashCPU() error {
	self := []node{{pid: "self"}}
	piece := make([]byte, pieceSize)
	h := sha256.New()
	before, err := usedTicks(self)
	if err != nil {
		return err
	}
	for range gib / pieceSize {
		_, _ = h.Write(piece) // never fails
	}
	after, err := usedTicks(self)
	fmt.Printf("%.3f\n", float64(after-before)/ticksPerSecond)
	return err
}
