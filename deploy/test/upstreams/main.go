// Command upstreams serves the fakes of outside registries on loopback, for checks that real clients pull from them
// through a mesh. Each has an image of its own for two platforms, tagged v1, under every name that the command line gives.
// The image of one platform alone is tagged with its architecture.
//
// A port of its own tells what there is and what the fakes were asked: GET / lists host, URL, repository and digest of
// each image, GET /HOST is that registry's registrytest.Counts as JSON, and GET /HOST/username and /HOST/password are an
// account there.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func main() {
	o := options{layers: []int{2 << 20, 64 << 10}}
	flag.StringVar(&o.listen, "listen", "127.0.0.1:0", "where to tell what was asked")
	flag.StringVar(&o.only, "only", "", "the host of the one registry to serve (default all)")
	flag.Func("layers", "bytes of each layer of an image (default 2097152,65536)", o.setLayers)
	flag.IntVar(&o.rate, "rate", 0, "bytes of blobs that leave a registry in a second (default no limit)")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, o, flag.Args()); err != nil {
		log.Fatal(err)
	}
}

type options struct {
	listen, only string
	layers       []int
	rate         int
}

func (o *options) setLayers(text string) error {
	o.layers = nil
	for part := range strings.SplitSeq(text, ",") {
		size, err := strconv.Atoi(part)
		if err != nil || size < 1 {
			return fmt.Errorf("%q is not a number of bytes", part)
		}
		o.layers = append(o.layers, size)
	}
	return nil
}

// run serves until ctx ends.
func run(ctx context.Context, o options, names []string) error {
	var list strings.Builder
	servers := map[string]*registrytest.Server{}
	for i, system := range registrytest.Systems() {
		if o.only != "" && o.only != string(system) {
			continue
		}
		s, err := registrytest.Start(system)
		if err != nil {
			return err
		}
		defer s.Close()
		if o.rate > 0 {
			s.Rate(o.rate)
		}
		servers[s.Host] = s
		layers := slices.Clone(o.layers)
		for j := range layers {
			layers[j] += i // no two registries have a blob in common
		}
		for _, name := range names {
			fmt.Fprintln(&list, s.Host, s.URL, s.Name(name), image(s, s.Name(name), layers))
		}
	}
	if len(servers) == 0 {
		return fmt.Errorf("no registry is called %q", o.only)
	}
	ln, err := net.Listen("tcp", o.listen)
	if err != nil {
		return err
	}
	h := http.NewServeMux()
	h.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, list.String()) })
	for host, s := range servers {
		username, password := s.Account()
		h.HandleFunc("GET /"+host, func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(s.Counts()) })
		h.HandleFunc("GET /"+host+"/username", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, username) })
		h.HandleFunc("GET /"+host+"/password", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, password) })
	}
	server := &http.Server{Handler: h, ReadHeaderTimeout: 10 * time.Second}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// image makes the images of a repository, and returns the digest of their index.
func image(s *registrytest.Server, name string, layers []int) digest.Digest {
	var platforms []oci.Descriptor
	for _, architecture := range []string{"amd64", "arm64"} {
		platforms = append(platforms, s.Image(name, architecture, layers, architecture))
	}
	return s.Index(name, platforms, "v1").Digest
}
