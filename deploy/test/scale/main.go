// Command scale measures how the work of a node grows with the number of images. It fills a mesh of one
// node, measures garbage collection, the periodic pass and the idle node, and then lets a second node
// join. It needs Linux, and is run by deploy/test/bench/scale.sh.
//
//	scale -dir DIRECTORY [-reads] [-images 20000,200000] [-copies 60000] [LABEL=BINARY] LABEL=BINARY
//
// The last build must meet the targets. A build before it is the release to compare with.
//
// With -reads, it instead measures requests that ask for little, for deploy/test/bench/scale-reads.sh.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// build is a flotilla binary with its results, one for each number of images.
type build struct {
	label, binary string
	results       []result
}

func main() {
	log.SetOutput(os.Stderr) // a dependency redirects it
	log.SetFlags(log.Ltime)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	dir := flag.String("dir", "", "empty directory for the nodes' data and logs")
	images := flag.String("images", "20000,200000", "numbers of images, in ascending order")
	copies := flag.Int("copies", 60_000, "blobs after which the filling of the new node is stopped")
	isReads := flag.Bool("reads", false, "measure small requests, with two numbers of images")
	flag.Parse()
	var builds []*build
	for _, arg := range flag.Args() {
		label, binary, ok := strings.Cut(arg, "=")
		if !ok {
			return fmt.Errorf("%q is not LABEL=BINARY", arg)
		}
		builds = append(builds, &build{label: label, binary: binary})
	}
	if *dir == "" || *copies < 1 || len(builds) < 1 || len(builds) > 2 {
		return errors.New("usage: scale -dir DIRECTORY [-reads] [-images N,N] [-copies N] [LABEL=BINARY] LABEL=BINARY")
	}
	var sizes []int
	for text := range strings.SplitSeq(*images, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 || (len(sizes) > 0 && n <= sizes[len(sizes)-1]) {
			return fmt.Errorf("-images %q: must be positive numbers in ascending order", *images)
		}
		sizes = append(sizes, n)
	}
	if *isReads {
		return measureReads(ctx, *dir, builds, sizes)
	}
	var seeds []*seed
	for _, n := range sizes {
		log.Printf("writing %d images", n)
		s, err := writeSeed(ctx, filepath.Join(*dir, strconv.Itoa(n), "seed"), n, spreadEvenly)
		if err != nil {
			return err
		}
		seeds = append(seeds, s)
	}
	for _, b := range builds {
		if err := measureBuild(ctx, b, seeds, *copies); err != nil {
			return fmt.Errorf("%s: %w", b.label, err)
		}
	}
	printTable(os.Stdout, builds)
	return checkTargets(os.Stdout, builds)
}
