package mirror

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Meshes that mirror each other may start downloads of one blob at the same moment. Each request then joins the other
// mesh's download, so neither comes back to the mesh that oci.PassedHeader names.

// circleProbeDelay is how long another mesh's request waits for an upstream's answer before it checks for a circle.
const circleProbeDelay = 5 * time.Second

var errCircle = oci.ErrBlobUnknown.Because("this registry does not have the blob, and its upstreams lead back to the one that asks")

// requestFetchUnlessCircular is requestFetch, but returns errCircle if the download waits for a mesh that the request has passed.
func (m *Mirror) requestFetchUnlessCircular(ctx context.Context, u *upstreamConfig, req fetchRequest, read oci.Read) (*fetchJob, error) {
	if len(oci.Passed(ctx)) == 0 || !m.Outside {
		return m.requestFetch(ctx, u, req, read)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var probing sync.WaitGroup
	defer probing.Wait()
	defer cancel(nil)
	probing.Go(func() {
		select {
		case <-ctx.Done():
		case <-time.After(circleProbeDelay):
			if m.leadsBack(ctx, req) {
				cancel(errCircle)
			}
		}
	})
	j, err := m.requestFetch(ctx, u, req, read)
	if err != nil && context.Cause(ctx) == error(errCircle) {
		err = errCircle
	}
	return j, err
}

// leadsBack asks an upstream mesh that has not answered for one byte of the blob. That request carries the meshes in ctx,
// so one of them refuses it if the upstreams form a circle.
func (m *Mirror) leadsBack(ctx context.Context, req fetchRequest) bool {
	if slices.ContainsFunc(m.localFetches.list(req.Digest), func(j *fetchJob) bool { return j.bodyStarted.Load() }) {
		return false
	}
	o, err := m.availableClient(req.Repo)
	if err != nil || !o.storage.IsMesh(ctx) {
		return false
	}
	body, err := o.storage.Range(ctx, req.Name, req.Digest, 0, 1)
	if err == nil {
		_ = body.Close()
	}
	return errors.Is(err, oci.ErrBlobUnknown) || errors.Is(err, oci.ErrNameUnknown)
}
