package download

import (
	"context"
	"errors"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/schedule"
)

// Repair stores a durable copy of d on this node, as background work.
func (svc *Service) Repair(ctx context.Context, d digest.Digest, read oci.Read, cause link.Cause) error {
	dl := svc.newDownload(d, purpose{kind: forRepair, read: read, cause: cause})
	return dl.obtain(ctx, dl)
}

// Prefetch is Repair for a copy that counts towards the cache's size.
func (svc *Service) Prefetch(ctx context.Context, d digest.Digest, read oci.Read) error {
	dl := svc.newDownload(d, purpose{kind: forPrefetch, read: read})
	return dl.obtain(ctx, dl)
}

// ObtainForPush stores a durable copy of d on this node, for a push that waits for it.
func (svc *Service) ObtainForPush(ctx context.Context, d digest.Digest) error {
	if err := svc.refuseIfNoLiveHolder(ctx, d); err != nil {
		return err
	}
	svc.unthrottle(d)
	return svc.obtainNow(ctx, d)
}

// obtainNow stores a durable copy of d on this node, for a caller that waits.
func (svc *Service) obtainNow(ctx context.Context, d digest.Digest) error {
	dl := svc.newDownload(d, purpose{kind: forCopy})
	return dl.obtain(ctx, dl)
}

// obtain returns nil once the blob of dl is stored durably. It starts from, which is dl or wraps it, unless a
// download is running. That download then completes, whatever its readers do.
func (dl *download) obtain(ctx context.Context, from Sender) error {
	one := &demand{priority: schedule.LongRead}
	if dl.startsInBackground() || dl.isLowPriority {
		one.priority = schedule.Background
	}
	defer dl.svc.demands.add(dl.digest, one)()
	if err := dl.svc.local.ObtainFrom(ctx, dl.digest, from); !errors.Is(err, errNoReader) || dl.fetcher.Load() != nil {
		return err
	}
	return dl.svc.local.ObtainFrom(ctx, dl.digest, from) // another's download has ended, and this one has not started
}
