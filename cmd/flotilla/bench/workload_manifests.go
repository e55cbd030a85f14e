package bench

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	tinyConfigSize = 512
	tinyLayerSize  = 1024
	readTagCount   = 100 // number of tags that the manifest reads cycle through
	tagsPerPut     = 10  // the specification asks registries to accept at least this many
)

// pushTinyImageBlobs pushes a tiny config and layer, and returns a template for manifests that refer
// to them.
func (st *targetState) pushTinyImageBlobs(ctx context.Context, r repository) (manifestTemplate, error) {
	blobs, err := st.pushRandomBlobs(ctx, r, []int64{tinyConfigSize, tinyLayerSize})
	if err != nil {
		return manifestTemplate{}, err
	}
	return newManifestTemplate(blobs)
}

// setupManifestPut sets up the workload that pushes new manifests under new tags. Each round uses a new,
// empty repository.
func setupManifestPut(_ context.Context, st *targetState) (prepareFunc, error) {
	return func(ctx context.Context, round int) (timedFunc, error) {
		r := st.repository(fmt.Sprintf("manifest-put-%d", round))
		template, err := st.pushTinyImageBlobs(ctx, r)
		if err != nil {
			return nil, err
		}
		return func(ctx context.Context, span time.Duration) (workDone, error) {
			return st.repeatFor(ctx, span, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
				tag := tagName(i)
				r.ledger.recordTag(r.name, tag)
				return r.putManifest(ctx, s, tag, template.withNumber(uint64(i)))
			})
		}, nil
	}, nil
}

func tagName(i int) string { return fmt.Sprintf("v%06d", i) }

func manifestReadSetup(method string) setupFunc {
	return func(ctx context.Context, st *targetState) (prepareFunc, error) {
		r := st.repository("manifest-read")
		template, err := st.pushTinyImageBlobs(ctx, r)
		if err != nil {
			return nil, err
		}
		err = st.forEachParallel(ctx, readTagCount, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
			r.ledger.recordTag(r.name, tagName(i))
			return r.putManifest(ctx, s, tagName(i), template.withNumber(uint64(i)))
		})
		if err != nil {
			return nil, err
		}
		size := int64(len(template.body))
		return sameEveryRound(func(ctx context.Context, span time.Duration) (workDone, error) {
			return st.repeatFor(ctx, span, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
				return r.getManifest(ctx, s, method, tagName(i%readTagCount), size)
			})
		}), nil
	}
}

// manyTagsRepo is the repository with many tags. All workloads share it, because filling it takes
// long on a registry that sets only one tag per request.
type manyTagsRepo struct {
	repository
	template manifestTemplate
	number   atomic.Uint64 // number of the last manifest that was uploaded
}

func (st *targetState) ensureManyTagsRepo(ctx context.Context) (*manyTagsRepo, error) {
	if st.manyTags == nil && st.manyTagsErr == nil {
		m := &manyTagsRepo{repository: st.repository(manyTagsName)}
		st.manyTagsErr = st.pushManyTags(ctx, m)
		st.manyTags = m
	}
	return st.manyTags, st.manyTagsErr
}

const manyTagsName = "many-tags"

func (st *targetState) pushManyTags(ctx context.Context, m *manyTagsRepo) (err error) {
	if m.template, err = st.pushTinyImageBlobs(ctx, m.repository); err != nil {
		return err
	}
	body := m.template.withNumber(0)
	put := func(ctx context.Context, s *session, i int) error {
		m.ledger.recordTag(m.name, tagName(i))
		return m.putManifest(ctx, s, tagName(i), body)
	}
	// The first batch shows whether the registry can set several tags in one request.
	first := m.recordTagBatch(0, st.opts.Tags)
	if n, err := m.putTags(ctx, st.sessions[0], first, body); err != nil || n != len(first) {
		return st.forEachParallel(ctx, st.opts.Tags, st.opts.Workers, put)
	}
	batches := (st.opts.Tags + tagsPerPut - 1) / tagsPerPut
	return st.forEachParallel(ctx, batches-1, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
		tags := m.recordTagBatch(i+1, st.opts.Tags)
		n, err := m.putTags(ctx, s, tags, body)
		if err == nil && n != len(tags) {
			err = fmt.Errorf("%d of %d tags set", n, len(tags))
		}
		return err
	})
}

// recordTagBatch returns the tags of batch i, and records them in the ledger.
func (m *manyTagsRepo) recordTagBatch(i, total int) []string {
	var tags []string
	for n := i * tagsPerPut; n < min((i+1)*tagsPerPut, total); n++ {
		tags = append(tags, tagName(n))
		m.ledger.recordTag(m.name, tagName(n))
	}
	return tags
}

func setupTagList(ctx context.Context, st *targetState) (prepareFunc, error) {
	m, err := st.ensureManyTagsRepo(ctx)
	if err != nil {
		return nil, err
	}
	return sameEveryRound(func(ctx context.Context, span time.Duration) (workDone, error) {
		return st.repeatFor(ctx, span, 1, func(ctx context.Context, s *session, _ int) error {
			n, err := m.countTags(ctx, s, st.opts.Page)
			if err == nil && n != st.opts.Tags {
				err = fmt.Errorf("%d tags in the list instead of %d", n, st.opts.Tags)
			}
			return err
		})
	}), nil
}

func setupTagPut(ctx context.Context, st *targetState) (prepareFunc, error) {
	m, err := st.ensureManyTagsRepo(ctx)
	if err != nil {
		return nil, err
	}
	return sameEveryRound(func(ctx context.Context, span time.Duration) (workDone, error) {
		return st.repeatFor(ctx, span, st.opts.Workers, func(ctx context.Context, s *session, i int) error {
			return m.putManifest(ctx, s, tagName(i%st.opts.Tags), m.template.withNumber(m.number.Add(1)))
		})
	}), nil
}

// imageBlobSizes returns the sizes of the test image's config and layers.
func (st *targetState) imageBlobSizes() []int64 {
	return append([]int64{tinyConfigSize}, repeatSize(st.opts.LayerSize, st.opts.Layers)...)
}

func setupImagePush(_ context.Context, st *targetState) (prepareFunc, error) {
	r := st.repository("image")
	return func(_ context.Context, round int) (timedFunc, error) {
		blobs := st.generator.generate(st.imageBlobSizes()...)
		template, err := newManifestTemplate(blobs)
		if err != nil {
			return nil, err
		}
		return func(ctx context.Context, _ time.Duration) (workDone, error) {
			err := r.pushImage(ctx, st, blobs, tagName(round), template.body)
			return workDone{ops: 1, bytes: totalSize(blobs)}, err
		}, nil
	}, nil
}

// pushImage pushes like a real client: it sends a HEAD for each blob before uploading it.
func (r repository) pushImage(ctx context.Context, st *targetState, blobs []blob, tag string, manifest []byte) error {
	err := st.forEachParallel(ctx, len(blobs), st.opts.Transfers, func(ctx context.Context, s *session, i int) error {
		if err := r.headBlob(ctx, s, blobs[i].digest, 404); err != nil {
			return err
		}
		return r.push(ctx, s, blobs[i])
	})
	if err != nil {
		return err
	}
	r.ledger.recordTag(r.name, tag)
	return r.putManifest(ctx, st.sessions[0], tag, manifest)
}

func setupImagePull(ctx context.Context, st *targetState) (prepareFunc, error) {
	r := st.repository("image")
	blobs := st.generator.generate(st.imageBlobSizes()...)
	template, err := newManifestTemplate(blobs)
	if err != nil {
		return nil, err
	}
	const tag = "pull"
	if err := r.pushImage(ctx, st, blobs, tag, template.body); err != nil {
		return nil, err
	}
	manifest := blob{digest: digest.FromBytes(template.body), size: int64(len(template.body))}
	return sameEveryRound(func(ctx context.Context, _ time.Duration) (workDone, error) {
		if err := r.pullManifest(ctx, st.sessions[0], tag, manifest); err != nil {
			return workDone{}, err
		}
		err := st.forEachParallel(ctx, len(blobs), st.opts.Transfers, func(ctx context.Context, s *session, i int) error {
			return r.pull(ctx, s, blobs[i], true)
		})
		return workDone{ops: 1, bytes: manifest.size + totalSize(blobs)}, err
	}), nil
}
