package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"
)

// listPlan says how the images of a list are pulled.
type listPlan struct {
	clients  int           // images that are pulled at once
	parallel int           // blobs that a client fetches at once
	interval time.Duration // the least time between the starts of two pulls

	isHeadOnly bool // only the digest of each tag is requested
	isEachOnce bool // a blob that several images have is fetched once
}

// pullList pulls all platforms of the image on each line "REPOSITORY TAG DIGEST" of list. It fails if a tag has another digest.
func pullList(ctx context.Context, prefix string, list io.Reader, plan listPlan) error {
	client := http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: plan.clients * plan.parallel}}
	pulls, ctx := errgroup.WithContext(ctx)
	pulls.SetLimit(plan.clients)

	var started sync.Map // the digests of the blobs
	isWanted := func(blob v1.Descriptor) bool {
		_, isRepeated := started.LoadOrStore(blob.Digest, true)
		return !isRepeated || !plan.isEachOnce
	}

	lines := bufio.NewScanner(list)
	for ctx.Err() == nil && lines.Scan() {
		line := lines.Text()
		pulls.Go(func() error {
			var repository, tag string
			var want digest.Digest
			if _, err := fmt.Sscan(line, &repository, &tag, &want); err != nil {
				return fmt.Errorf("read the line %q: %w", line, err)
			}

			p := &puller{client: client, repository: prefix + repository}
			var err error
			if plan.isHeadOnly {
				err = p.checkTag(ctx, tag, want)
			} else {
				err = p.pullAllPlatforms(ctx, tag, want, plan.parallel, isWanted)
			}
			if err != nil {
				return fmt.Errorf("%s:%s: %w", repository, tag, err)
			}
			return nil
		})
		time.Sleep(plan.interval)
	}

	if err := pulls.Wait(); err != nil {
		return err
	}
	return lines.Err()
}

// checkTag fails unless the response to a conditional HEAD confirms the wanted digest.
func (p *puller) checkTag(ctx context.Context, tag string, want digest.Digest) error {
	req, err := p.newRequest(ctx, http.MethodHead, "/manifests/"+tag)
	if err != nil {
		return err
	}
	req.Header.Set("If-None-Match", strconv.Quote(want.String()))

	resp, err := p.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	got := resp.Header.Get("Docker-Content-Digest")
	if resp.StatusCode != http.StatusNotModified && got != want.String() {
		return fmt.Errorf("the tag has status %d and digest %q, want %s", resp.StatusCode, got, want)
	}
	return nil
}

func (p *puller) pullAllPlatforms(
	ctx context.Context, reference string, want digest.Digest, parallel int, isWanted func(blob v1.Descriptor) bool,
) error {
	body, err := p.get(ctx, "/manifests/"+reference)
	if err != nil {
		return err
	}
	defer body.Close()

	encoded, err := io.ReadAll(io.LimitReader(body, maxManifest))
	if err != nil {
		return err
	}
	if got := digest.FromBytes(encoded); got != want {
		return fmt.Errorf("manifest %s has digest %s, want %s", reference, got, want)
	}

	var m manifestOrIndex
	if err := json.Unmarshal(encoded, &m); err != nil {
		return err
	}

	pulls, ctx := errgroup.WithContext(ctx)
	pulls.SetLimit(parallel)
	for _, child := range m.Manifests {
		pulls.Go(func() error { return p.pullAllPlatforms(ctx, child.Digest.String(), child.Digest, parallel, isWanted) })
	}
	if m.MediaType != v1.MediaTypeImageIndex {
		for _, blob := range append([]v1.Descriptor{m.Config}, m.Layers...) {
			if isWanted(blob) {
				pulls.Go(func() error { return p.blob(ctx, blob, sha256.New()) })
			}
		}
	}
	return pulls.Wait()
}
