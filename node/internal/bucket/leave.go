package bucket

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// checkDisksSuffice returns an error unless the mesh loses nothing with the marks of stored, beyond the accepted number of
// blobs. That refusal is an oci.ErrDenied.
func (s *Service) checkDisksSuffice(ctx context.Context, stored admin.Bucket, accepted int) error {
	if len(stored.Zones) > 0 {
		return oci.ErrDenied.Because("the disks may lack blobs of %s: first apply zones: [], and wait until flotilla status shows all copies", stored.URL)
	}

	progress.Begin(ctx, "looking for the bucket's blobs on the disks")
	var linked []digest.Digest
	err := s.visitBlobs(ctx, "", func(blob metadata.BucketBlob) bool {
		if blob.MarkedAt > 0 && !blob.IsUnlinked {
			linked = append(linked, blob.Digest)
		}
		return true
	})
	if err != nil {
		return err
	}
	lastCopies, err := s.listEvictedLastCopies(ctx, func(digest.Digest) bool { return true })
	if err != nil {
		return err
	}
	if len(lastCopies) > 0 {
		s.askMembers(ctx, memberRequest{HasNews: true}) // their upstream may have gone since the last search
	}

	lacking := len(lastCopies)
	for batch := range slices.Chunk(linked, admin.MaxBucketBlobs) {
		holders, err := s.cfg.LocateBlobs(ctx, batch)
		if err != nil {
			return err
		}
		lacking += s.countWithoutQuorum(batch, holders)
		progress.SetDigest(ctx, batch[0])
	}
	if lacking > max(0, accepted) {
		return oci.ErrDenied.Because("the disks still lack copies of %s of %s: wait until flotilla status shows all copies, and repeat the command; "+
			"if the bucket is gone, give them up with flotilla apply --accept-missing %d", admin.Pluralize(lacking, "blob", "blobs"), stored.URL, lacking)
	}
	return nil
}

// countWithoutQuorum counts the blobs that are less safe on the disks than after a push.
func (s *Service) countWithoutQuorum(ds []digest.Digest, holders map[digest.Digest][]string) (count int) {
	r := s.cfg.Ring()
	quorum := r.WriteQuorum()
	for _, d := range ds {
		nodes := slices.DeleteFunc(r.Nodes(), func(n ring.Node) bool { return !slices.Contains(holders[d], n.ID) })
		if quorum.Missing(nodes) > 0 {
			count++
		}
	}
	return count
}

// warnOfRoom says whether the disks can hold the blobs that have their homes there under spec.
func (s *Service) warnOfRoom(ctx context.Context, p *settings.Plan, spec admin.Bucket) error {
	r := s.cfg.Ring()
	needed := map[string]int64{}
	err := s.visitBlobs(ctx, "", func(blob metadata.BucketBlob) bool {
		homes := r.PlaceWithBucket(blob.Digest, spec.Zones, nil).Homes
		if blob.IsUnlinked {
			if blob.MarkedAt == 0 || !s.isLastCopy(blob.Digest) {
				return true
			}
			homes = homes[:min(1, len(homes))]
		}
		for _, home := range homes {
			needed[home.ID] += max(0, blob.Size)
		}
		return true
	})
	if err != nil {
		return err
	}
	answers, silent := s.askMembers(ctx, memberRequest{NeedsCapacity: true})
	fits := true
	for _, a := range answers {
		if need := needed[a.Member.ID]; need > a.Value.Capacity {
			fits = false
			p.Warnf("%s must then hold %s, but has room for %s: it will fill up, and refuse pushes",
				a.Member.Name, admin.FormatSize(need), admin.FormatSize(a.Value.Capacity))
		}
	}
	switch {
	case len(silent) > 0:
		p.Warnf("blobs will be downloaded from the bucket to the disks, and the free space of %s is unknown", health.AbbreviateNames(silent))
	case fits:
		p.Warnf("blobs will be downloaded from the bucket to the disks, which have room for them")
	}
	return nil
}
