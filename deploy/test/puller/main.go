// Command puller pulls one image at a given instant, as a container engine does: the manifest by tag, then the config and
// the layers, three at a time, each hashed while it arrives and then forgotten. It prints how many nanoseconds after the
// instant the first byte of a layer and the last byte of all came. The network lab runs one in every host: a client made
// of shell commands costs more processor time to start than a small image to send.
//
// With -ranges-of, it reads parts of the only layer instead: each line of the input has an offset and a length.
// With -push, it pushes a new image instead, and prints how many nanoseconds that took.
// With -store and -push, it writes an image for each line "REPOSITORY TAG" of the input, and prints the lines with digests.
// With -list, it pulls the images of such lines, and checks their digests.
package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"flag"
	"fmt"
	"hash"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"
)

// maxManifest is how large a manifest may be by the specification's advice.
const maxManifest = 4 << 20

func main() {
	at := flag.Int64("at", 0, "the instant, in nanoseconds of Unix time")
	parallel := flag.Int("parallel", 3, "how many blobs or ranges are fetched at once")
	original := flag.String("ranges-of", "", "read the ranges on the input, and compare them with this copy of the layer")
	isOpenEnded := flag.Bool("open-ended", false, "ask for each range without its end")
	architecture := flag.String("arch", runtime.GOARCH, "the architecture to pull from an index, or a comma-separated list to push")
	backends := flag.String("backends", "", "send each request to the next HOST:PORT of this comma-separated list")
	unpackMbit := flag.Float64("unpack-mbit", 0, "print when the layers would be unpacked at this many Mbit/s, instead of the last byte")
	baseLayers := flag.Int("base", 0, `how many bottom layers are the base: a pull skips them, and a push also gives them the tag "base"`)
	isShuffled := flag.Bool("shuffle", false, "request the layers in a random order, as containerd 2 may")
	pushBytes := flag.Int64("push", 0, "push a new image with this many bytes for each architecture")
	shape := flag.String("shape", "real", `the layers to push: a number of equal ones, "real" for those of a typical application, or "update" for seven small ones on five large ones`)
	storage := flag.String("store", "", "with -push: write the images on the input into this storage folder of CNCF distribution")
	listPrefix := flag.String("list", "", "pull the images on the input from below this URL, such as http://HOST:PORT/v2/")
	clients := flag.Int("clients", 8, "with -list: how many images are pulled at once")
	interval := flag.Duration("interval", 0, "with -list: the least time between the starts of two pulls")
	isHeadOnly := flag.Bool("head", false, "with -list: request only the digest of each tag")
	isEachOnce := flag.Bool("once", false, "with -list: fetch a blob once, however many images have it")
	flag.Parse()

	if *storage != "" {
		sizes, err := splitIntoLayers(*pushBytes, *shape)
		if err != nil {
			log.Fatal(err)
		}
		if err := storeRandomImages(*storage, os.Stdin, sizes, strings.Split(*architecture, ",")); err != nil {
			log.Fatal(err)
		}
		return
	}

	if *listPrefix != "" {
		plan := listPlan{clients: *clients, parallel: *parallel, interval: *interval, isHeadOnly: *isHeadOnly, isEachOnce: *isEachOnce}
		if err := pullList(context.Background(), *listPrefix, os.Stdin, plan); err != nil {
			log.Fatal(err)
		}
		return
	}

	if flag.NArg() != 2 {
		fmt.Fprintln(os.Stderr, "usage: puller [flags] http://HOST:PORT/v2/REPOSITORY TAG")
		os.Exit(2)
	}
	p := &puller{repository: flag.Arg(0), architecture: *architecture, baseLayers: *baseLayers, isShuffled: *isShuffled, start: time.Unix(0, *at)}
	if *backends != "" {
		p.client.Transport = &roundRobin{backends: strings.Split(*backends, ",")}
	}
	time.Sleep(time.Until(p.start))
	if *pushBytes > 0 {
		sizes, err := splitIntoLayers(*pushBytes, *shape)
		if err != nil {
			log.Fatal(err)
		}
		elapsed, err := p.pushRandomImage(context.Background(), flag.Arg(1), sizes, strings.Split(*architecture, ","))
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(elapsed.Nanoseconds())
		return
	}
	var err error
	if *original == "" {
		err = p.image(context.Background(), flag.Arg(1), *parallel)
	} else {
		plan := rangePlan{isOpenEnded: *isOpenEnded}
		if plan.original, err = os.Open(*original); err != nil {
			log.Fatal(err)
		}
		if plan.ranges, err = parseRanges(bufio.NewReader(os.Stdin)); err != nil {
			log.Fatal(err)
		}
		err = p.readRanges(context.Background(), flag.Arg(1), *parallel, plan)
	}
	if err != nil {
		log.Fatal(err)
	}
	end := time.Since(p.start)
	if *unpackMbit > 0 {
		end = max(end, computeUnpackEnd(p.arrivals, *unpackMbit))
	}
	fmt.Println(p.first.Nanoseconds(), end.Nanoseconds())
}

type puller struct {
	client       http.Client
	repository   string
	architecture string // selects the manifest in an index
	baseLayers   int    // a pull skips so many bottom layers; a push makes an image of them too
	isShuffled   bool   // a pull requests the layers in a random order
	start        time.Time
	once         sync.Once
	first        time.Duration  // from start to the first byte of a layer
	arrivals     []layerArrival // in the order of the manifest
}

func (p *puller) noteFirstByte() { p.once.Do(func() { p.first = time.Since(p.start) }) }

type manifestOrIndex struct {
	v1.Manifest
	Manifests []v1.Descriptor `json:"manifests"`
}

// fetchManifest fetches an image's manifest, by way of its index if it has one.
func (p *puller) fetchManifest(ctx context.Context, tag string) (v1.Manifest, error) {
	var m manifestOrIndex
	body, err := p.get(ctx, "/manifests/"+tag)
	if err != nil {
		return v1.Manifest{}, err
	}
	defer body.Close()
	if err := json.NewDecoder(io.LimitReader(body, maxManifest)).Decode(&m); err != nil {
		return v1.Manifest{}, fmt.Errorf("read manifest %s: %w", tag, err)
	}
	if m.MediaType != v1.MediaTypeImageIndex {
		return m.Manifest, nil
	}
	for _, child := range m.Manifests {
		if child.Platform != nil && child.Platform.Architecture == p.architecture {
			return p.fetchManifest(ctx, child.Digest.String())
		}
	}
	return v1.Manifest{}, fmt.Errorf("index %s lacks the architecture %q", tag, p.architecture)
}

func (p *puller) image(ctx context.Context, tag string, parallel int) error {
	m, err := p.fetchManifest(ctx, tag)
	if err != nil {
		return err
	}
	m.Layers = m.Layers[min(p.baseLayers, len(m.Layers)):]
	pulls, ctx := errgroup.WithContext(ctx)
	pulls.SetLimit(parallel)
	pulls.Go(func() error { return p.blob(ctx, m.Config, sha256.New()) })
	p.arrivals = make([]layerArrival, len(m.Layers))
	order := rand.Perm(len(m.Layers))
	if !p.isShuffled {
		slices.Sort(order)
	}
	for _, i := range order {
		layer := m.Layers[i]
		pulls.Go(func() error {
			err := p.blob(ctx, layer, &timed{Hash: sha256.New(), p: p})
			p.arrivals[i] = layerArrival{size: layer.Size, end: time.Since(p.start)}
			return err
		})
	}
	return pulls.Wait()
}

// get fails unless the status is 200.
func (p *puller) get(ctx context.Context, path string) (io.ReadCloser, error) {
	req, err := p.newRequest(ctx, http.MethodGet, path)
	if err != nil {
		return nil, err
	}

	resp, err := p.client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		_ = resp.Body.Close()
		return nil, fmt.Errorf("get %s: %s", path, resp.Status)
	}
	return resp.Body, nil
}

func (p *puller) newRequest(ctx context.Context, method, path string) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, method, p.repository+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", v1.MediaTypeImageManifest+", "+v1.MediaTypeImageIndex)
	return req, nil
}

// blob fetches what d describes into sum.
func (p *puller) blob(ctx context.Context, d v1.Descriptor, sum hash.Hash) error {
	body, err := p.get(ctx, "/blobs/"+d.Digest.String())
	if err != nil {
		return err
	}
	defer body.Close()
	if _, err := io.CopyBuffer(struct{ io.Writer }{sum}, body, make([]byte, min(256<<10, max(d.Size, 1)))); err != nil {
		return fmt.Errorf("read blob %s: %w", d.Digest, err)
	}
	if got := fmt.Sprintf("sha256:%x", sum.Sum(nil)); got != d.Digest.String() {
		return fmt.Errorf("blob %s has digest %s", d.Digest, got)
	}
	return nil
}

// timed notes when the first byte of all layers came.
type timed struct {
	hash.Hash
	p *puller
}

func (t *timed) Write(b []byte) (int, error) {
	t.p.noteFirstByte()
	return t.Hash.Write(b)
}
