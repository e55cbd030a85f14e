package quota

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// minReserve is the least room that signatures, SBOMs and attestations have beyond a quota.
	minReserve = 1 << 20
	// maxDeclaredSize caps each size that a client declares.
	maxDeclaredSize = 1 << 45
	// maxTotalSize caps a sum of sizes, so that it cannot overflow. It exceeds every quota with its reserve.
	maxTotalSize = 2 * maxBytes
)

// limitWithReserve returns the limit for attachments, which lets an image that has just fitted be
// signed.
func (q *quota) limitWithReserve() int64 { return q.Bytes + max(q.Bytes/100, minReserve) }

// CheckUpload implements api.Quotas. An upload does not say what it is for, so it is refused only
// when not even an attachment would fit.
func (s *Service) CheckUpload(ctx context.Context, repo string) error {
	return s.enforce(ctx, repo, func(q *quota, used int64) (growth int64, fits bool, err error) {
		return 0, used < q.limitWithReserve(), nil
	})
}

// CheckManifests implements api.Quotas. What adds no bytes always fits. Far from the limit, it
// suffices that all parts would fit if they were new.
func (s *Service) CheckManifests(ctx context.Context, repo string, manifests []oci.Manifest, areAttachments bool) error {
	return s.enforce(ctx, repo, func(q *quota, used int64) (growth int64, fits bool, err error) {
		room := q.Bytes - used
		if areAttachments {
			room = q.limitWithReserve() - used
		}
		if s.maxGrowth(repo, manifests) <= room {
			return 0, true, nil
		}
		growth, err = s.measureGrowth(q, repo, manifests)
		return growth, growth == 0 || growth <= room, err
	})
}

// fitCheck decides whether a request fits into q, and returns the bytes that it would add, if known.
type fitCheck func(q *quota, used int64) (growth int64, fits bool, err error)

// enforce returns ErrDenied unless the request fits into every quota of repo. Before it refuses, it
// catches up with the leader, because this replica may lack a deletion or a raised limit.
func (s *Service) enforce(ctx context.Context, repo string, check fitCheck) error {
	full, _, err := s.findExceeded(ctx, repo, check)
	if full == nil || err != nil {
		return err
	}
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return err
	}
	full, growth, err := s.findExceeded(ctx, repo, check)
	if full == nil || err != nil {
		return err
	}
	usage, err := s.measureUsage(ctx, full)
	if err != nil {
		return err
	}
	s.refusals.Add(1)
	return oci.ErrDenied.Because("%s", describeRefusal(usage, growth))
}

// findExceeded returns the first quota of repo into which the request does not fit, or nil.
func (s *Service) findExceeded(ctx context.Context, repo string, check fitCheck) (_ *quota, growth int64, err error) {
	all, err := s.currentQuotas()
	if err != nil {
		return nil, 0, err
	}
	for _, q := range all {
		if !q.covers(repo) {
			continue
		}
		used, err := q.meter.Bytes(ctx)
		if err != nil {
			return nil, 0, oci.ErrUnavailable.Because("this node cannot count the usage of a quota now").Wrap(err)
		}
		if growth, fits, err := check(q, used); !fits || err != nil {
			return q, growth, err
		}
	}
	return nil, 0, nil
}

func describeRefusal(u admin.QuotaUsage, growth int64) string {
	text := fmt.Sprintf("quota exceeded: %s uses %s of %s", u.Name(), admin.FormatSize(u.UsedBytes), admin.FormatSize(u.Bytes))
	if growth > 0 {
		text += ", and this image adds " + admin.FormatSize(growth)
	}
	if u.UntaggedBytes > 0 {
		text += "; " + admin.FormatSize(u.UntaggedBytes) + " are in untagged images"
	}
	if kept := u.EarlierReleases.Describe(); kept != "" {
		return text + ". " + kept + ". Delete other images (see flotilla space), or have the quota raised"
	}
	return text + ". Delete images (see flotilla space), or have the quota raised"
}

func clampDeclaredSize(d oci.Descriptor) int64 { return min(max(d.Size, 0), maxDeclaredSize) }

func addSize(sum, size int64) int64 { return min(sum+size, maxTotalSize) }

// maxGrowth returns the bytes that the manifests would add to repo if it had none of their parts.
func (s *Service) maxGrowth(repo string, manifests []oci.Manifest) (sum int64) {
	for _, m := range manifests {
		sum += m.Size
		for _, parts := range [...][]oci.Descriptor{m.Blobs, m.Optional, m.Children} {
			for _, part := range parts {
				sum = addSize(sum, s.lookUpSize(repo, part))
			}
		}
	}
	return sum
}

// lookUpSize returns the stored size of part if repo links it as a blob, because a manifest may understate
// the size. Otherwise it returns the declared size.
func (s *Service) lookUpSize(repo string, part oci.Descriptor) int64 {
	if size, ok := s.blobSizes.Get(part.Digest); ok {
		return size
	}
	link, err := s.cfg.Catalog.BlobHere(repo, part.Digest)
	if err != nil {
		return clampDeclaredSize(part)
	}
	s.blobSizes.Add(part.Digest, link.Size)
	return link.Size
}

// measureGrowth returns the bytes that the manifests add to q if they are stored in repo.
func (s *Service) measureGrowth(q *quota, repo string, manifests []oci.Manifest) (growth int64, err error) {
	seen := map[digest.Digest]bool{}
	for _, m := range manifests {
		if isCounted, err := q.meter.Includes(m.Digest); err != nil {
			return 0, err
		} else if !isCounted {
			growth += m.Size
		}
		for i, part := range slices.Concat(m.Blobs, m.Optional, m.Children) {
			if seen[part.Digest] {
				continue
			}
			seen[part.Digest] = true
			n, err := s.measureBlobGrowth(q, repo, part, i < len(m.Blobs))
			if err != nil {
				return 0, err
			}
			growth = addSize(growth, n)
		}
	}
	return growth, nil
}

// measureBlobGrowth returns the bytes that a reference to the blob in repo adds to q. A required blob that
// is not linked yet counts with its declared size.
func (s *Service) measureBlobGrowth(q *quota, repo string, blob oci.Descriptor, isRequired bool) (int64, error) {
	if isCounted, err := q.meter.Includes(blob.Digest); isCounted || err != nil {
		return 0, err
	}
	if users, err := s.cfg.Catalog.NamedBy(repo, blob.Digest); len(users) > 0 || err != nil {
		return 0, err
	}
	link, err := s.cfg.Catalog.BlobHere(repo, blob.Digest)
	switch {
	case !errors.Is(err, oci.ErrBlobUnknown):
		return link.Size, err
	case isRequired:
		return clampDeclaredSize(blob), nil
	}
	return 0, nil
}
