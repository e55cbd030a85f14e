package bucket

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/progress"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// checkDisksSuffice returns an error unless the mesh loses nothing with the marks of stored.
func (s *Service) checkDisksSuffice(ctx context.Context, stored admin.Bucket) error {
	if len(stored.Zones) > 0 {
		return oci.ErrDenied.Because("the disks may lack blobs of %s: first apply zones: [], and wait until flotilla status shows all copies", stored.URL)
	}
	progress.Begin(ctx, "looking for the bucket's blobs on the disks")
	lacking := 0
	after := digest.Digest("")
	for hasMore := true; hasMore; {
		page, err := s.ListBlobs(ctx, after)
		if err != nil {
			return err
		}
		var ds []digest.Digest
		for _, blob := range page.Blobs {
			ds = append(ds, blob.Digest)
			after = blob.Digest
		}
		holders, err := s.cfg.LocateBlobs(ctx, ds)
		if err != nil {
			return err
		}
		lacking += s.countWithoutQuorum(ds, holders)
		hasMore = page.More
		progress.SetDigest(ctx, after)
	}
	if lacking > 0 {
		return oci.ErrDenied.Because("the disks still lack copies of %s of %s: wait until flotilla status shows all copies",
			admin.Pluralize(lacking, "blob", "blobs"), stored.URL)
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
	err := s.visitWanted(ctx, "", func(blob metadata.Want, _ bool) bool {
		for _, home := range r.PlaceWithBucket(blob.Digest, spec.Zones, nil).Homes {
			needed[home.ID] += blob.Size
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
		p.Warnf("blobs return from the bucket to the disks, and the room of %s is unknown", health.AbbreviateNames(silent))
	case fits:
		p.Warnf("blobs return from the bucket to the disks, which have room for them")
	}
	return nil
}
