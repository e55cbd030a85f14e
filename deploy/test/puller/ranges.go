package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"golang.org/x/sync/errgroup"
)

type byteRange struct{ offset, length int64 }

// rangePlan says how to read parts of an image's only layer.
type rangePlan struct {
	ranges   []byteRange
	original io.ReaderAt // the layer's bytes, since a digest cannot verify a part
	// isOpenEnded asks for everything from each offset on and hangs up after the range, as containerd does.
	isOpenEnded bool
}

// parseRanges reads lines of an offset and a length.
func parseRanges(in io.Reader) ([]byteRange, error) {
	var ranges []byteRange
	for {
		var r byteRange
		n, err := fmt.Fscanln(in, &r.offset, &r.length)
		if n == 0 && errors.Is(err, io.EOF) && len(ranges) > 0 {
			return ranges, nil
		}
		if err != nil {
			return nil, fmt.Errorf("parse range %d: %w", len(ranges)+1, err)
		}
		ranges = append(ranges, r)
	}
}

// readRanges fetches the manifest, and then starts the plan's ranges in their order.
func (p *puller) readRanges(ctx context.Context, tag string, parallel int, plan rangePlan) error {
	m, err := p.fetchManifest(ctx, tag)
	if err != nil {
		return err
	}
	if len(m.Layers) != 1 {
		return fmt.Errorf("image %s has %d layers instead of one", tag, len(m.Layers))
	}
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(parallel)
	for _, r := range plan.ranges {
		reads.Go(func() error {
			if err := p.readRange(ctx, "/blobs/"+m.Layers[0].Digest.String(), r, plan); err != nil {
				return fmt.Errorf("read %d bytes at %d: %w", r.length, r.offset, err)
			}
			return nil
		})
	}
	return reads.Wait()
}

func (p *puller) readRange(ctx context.Context, path string, r byteRange, plan rangePlan) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.repository+path, nil)
	if err != nil {
		return err
	}
	end := r.offset + r.length
	header := fmt.Sprintf("bytes=%d-", r.offset)
	if !plan.isOpenEnded {
		header += fmt.Sprint(end - 1)
	}
	req.Header.Set("Range", header)
	resp, err := p.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusPartialContent {
		return errors.New(resp.Status)
	}
	const blockSize = 64 << 10
	got := make([]byte, blockSize)
	want := make([]byte, blockSize)
	for at := r.offset; at < end; at += blockSize {
		n := min(blockSize, end-at)
		if _, err := io.ReadFull(resp.Body, got[:n]); err != nil {
			return err
		}
		p.noteFirstByte()
		if _, err := plan.original.ReadAt(want[:n], at); err != nil {
			return err
		}
		if !bytes.Equal(got[:n], want[:n]) {
			return fmt.Errorf("the block at %d differs from the original", at)
		}
	}
	return nil
}
