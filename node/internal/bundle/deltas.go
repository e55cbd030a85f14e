package bundle

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
)

// minDeltaRate is the speed, in bytes of a blob per second, below which work on its delta counts as stalled.
const minDeltaRate = 128 << 10

// beginDeltaStep tells the client of a step whose time grows with the size of blob.
func beginDeltaStep(ctx context.Context, step string, blob format.File) {
	progress.BeginWait(ctx, step, progress.MaxWait+time.Duration(blob.Size/minDeltaRate)*time.Second)
}

// encodeDelta implements format.Draft.EncodeDelta. The signed header names each delta's digest, so all deltas
// wait in temporary files until closeDeltas.
func (e *exportSource) encodeDelta(ctx context.Context, repo string, blob format.File) (*format.Delta, error) {
	beginDeltaStep(ctx, "computing the deltas", blob)
	if _, isUnlinked := e.unlinkedIn[blob.Digest]; isUnlinked { // reading it brings it from the upstream into the mesh
		err := e.readBlob(ctx, blob, func(content io.Reader) error {
			_, err := io.Copy(io.Discard, content)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	file, err := e.cfg.Deltas.EncodeDeltaInFormats(ctx, repo, oci.Descriptor{Digest: blob.Digest, Size: blob.Size}, e.have, e.deltaFormats)
	if file == nil {
		return nil, err
	}
	size := file.Content.Size()
	d, err := digest.FromReader(io.NewSectionReader(file.Content, 0, size))
	if _, isTaken := e.deltas[d]; err != nil || isTaken { // the same content under two digest algorithms has the same delta
		return nil, errors.Join(err, file.Content.Close())
	}
	e.deltas[d] = file.Content
	return &format.Delta{
		File: format.File{Digest: d, Size: size}, Target: blob, Bases: file.Bases, BaseBytes: file.BaseBytes, HasTokens: file.HasTokens,
	}, nil
}

func (e *exportSource) closeDeltas() {
	for _, file := range e.deltas {
		_ = file.Close()
	}
}

// planDeltas fills r.plan.deltas, and refuses the bundle if one of them lacks a base.
func (r *importRun) planDeltas(ctx context.Context) error {
	r.plan.deltas = map[digest.Digest]format.Delta{}
	for _, delta := range r.bundle.Deltas {
		repos := r.plan.reposOf[delta.Target.Digest]
		if repos == nil {
			continue
		}
		for _, base := range delta.Bases {
			if base != oci.EmptyDeltaBase && !r.cfg.Blobs.HasLiveCopy(ctx, base) {
				return oci.ErrBlobUnknown.Because("the bundle has a layer of %s as a delta, and the site does not have its base layer %s: "+
					"import the earlier bundle first, or export one with a new inventory", repos[0], base)
			}
		}
		r.plan.deltas[delta.File.Digest] = delta
	}
	return nil
}

// findImagesWithBases returns the images that must not be deleted for room, because a needed delta starts from
// one of their blobs.
func (r *importRun) findImagesWithBases(ctx context.Context) (found []sitelist.Image, _ error) {
	isBase := map[digest.Digest]bool{}
	for _, delta := range r.plan.deltas {
		for _, base := range delta.Bases {
			isBase[base] = true
		}
	}
	if len(isBase) == 0 {
		return nil, nil
	}
	var all []sitelist.Image // collected first, because the callback must not call the catalog
	err := r.cfg.Catalog.Images(ctx, nil, func(repo string, d digest.Digest, _ []string) bool {
		all = append(all, sitelist.Image{Repo: repo, Digest: d})
		return true
	})
	for i := 0; i < len(all) && err == nil; i++ {
		_, err = r.cfg.Catalog.Parts(all[i].Repo, all[i].Digest, func(blobs []digest.Digest) error {
			if slices.ContainsFunc(blobs, func(d digest.Digest) bool { return isBase[d] }) {
				found = append(found, all[i])
			}
			return ctx.Err()
		})
	}
	return found, err
}

// rebuild starts to store the blob that a delta yields, if it matches the digest in the header.
func (b blobImport) rebuild(ctx context.Context, delta format.Delta, content io.Reader) error {
	// A base that this bundle supplies may still be on its way.
	if slices.ContainsFunc(delta.Bases, func(base digest.Digest) bool { return b.plan.reposOf[base] != nil }) {
		if err := b.storing.Flush(); err != nil {
			return err
		}
		if err := b.linking.Wait(); err != nil {
			return err
		}
	}

	beginDeltaStep(ctx, "rebuilding blobs from deltas", delta.Target)
	rebuilt, err := b.cfg.Deltas.OpenDelta(ctx, content, delta.Target.Size, delta.Bases)
	if err != nil {
		return explainFailedRebuild(delta, err)
	}
	defer rebuilt.Close()
	return b.start(delta.Target, rebuiltBlob{format.NewVerifyingReader(rebuilt, delta.Target), delta})
}

// rebuiltBlob is the content of a delta's target. It gives the decoder's errors a text that the client sees.
type rebuiltBlob struct {
	content io.Reader
	delta   format.Delta
}

// Read implements io.Reader.
func (b rebuiltBlob) Read(p []byte) (int, error) {
	n, err := b.content.Read(p)
	if err != nil && err != io.EOF {
		err = explainFailedRebuild(b.delta, err)
	}
	return n, err
}

// explainFailedRebuild returns err for the client. Errors that have their own advice stay as they are.
func explainFailedRebuild(delta format.Delta, err error) error {
	if _, ok := errors.AsType[*oci.Error](toClientError(err)); ok {
		return err
	}
	return oci.ErrDigestInvalid.Because("the blob %s cannot be rebuilt from its delta: %v; no tag was changed; export a bundle with a new inventory, or without --deltas",
		delta.Target.Digest, err)
}
