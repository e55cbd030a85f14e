package broken

import (
	"context"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	maxDeletedParts = 1000
	// maxParents is the length at which Catalog.NamedBy truncates its result.
	maxParents = 100
)

// deletedPart is a blob or manifest that a client deleted while a tagged image needed it. It is stored for two
// reasons: the status finds the damage without a scan, and only this record tells a deleted platform from one
// that a site or a take-over left out on purpose.
type deletedPart struct {
	Repository string        `json:"repository"`
	Digest     digest.Digest `json:"digest"`
}

// deletedTable has the deleted parts. The tilde of its prefix tells a restore that they are no configuration.
func deletedTable() settings.Table[deletedPart] {
	return settings.Table[deletedPart]{Prefix: "~deleted-part/", Noun: "deleted parts of tagged images", Max: maxDeletedParts}
}

// OnDeleted records that a client has deleted the blob or manifest d, if that breaks a tagged image. It also
// removes the records of earlier deletions that no longer break one.
func (s *Service) OnDeleted(ctx context.Context, repo string, d digest.Digest) error {
	part := deletedPart{repo, d}
	if !s.breaksTag(ctx, part) {
		return nil
	}
	_, err := settings.Update(ctx, s.Settings, "", func(plan *settings.Plan) error {
		rows, err := deletedTable().Rows(plan)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if s.breaksTag(ctx, row.Value) {
				continue
			}
			if err := deletedTable().Delete(plan, row.ID); err != nil {
				return err
			}
		}
		return deletedTable().Put(plan, digest.FromString(repo + "@" + d.String()).Encoded()[:32], part)
	})
	return err
}

// Problem returns a line for the status while a tagged image lacks a part that a client has deleted, and
// otherwise "". The line names no repository, because every account may read it.
func (s *Service) Problem(ctx context.Context) string {
	rows, _ := deletedTable().Rows(s.Settings) // the status reports unreadable metadata by itself
	if slices.ContainsFunc(rows, func(row settings.Row[deletedPart]) bool { return s.breaksTag(ctx, row.Value) }) {
		return "a tagged image cannot be pulled, because a client has deleted one of its layers or platforms; see flotilla broken"
	}
	return ""
}

// loadDeletedParts returns the recorded parts as a set.
func (s *Service) loadDeletedParts() (map[deletedPart]bool, error) {
	rows, err := deletedTable().Rows(s.Settings)
	parts := map[deletedPart]bool{}
	for _, row := range rows {
		parts[row.Value] = true
	}
	return parts, err
}

// isLacking reports whether p is absent, and a pull of its image needs it.
func isLacking(p oci.Part) bool {
	return p.State == oci.PartAbsent && p.Kind != oci.PartForeignLayer && !p.IsAttestation()
}

// breaksTag reports whether a tagged image lacks the part. What cannot be checked counts as broken, because
// the deletion is known.
func (s *Service) breaksTag(ctx context.Context, part deletedPart) bool {
	repo := part.Repository
	if s.IsMirrored(repo) {
		return false
	}
	if _, err := s.Catalog.ManifestHere(repo, part.Digest); err == nil {
		return false
	}
	if _, err := s.Catalog.BlobHere(repo, part.Digest); err == nil {
		return false
	}
	parents, err := s.Catalog.NamedBy(repo, part.Digest)
	if err != nil || len(parents) == 0 {
		return err != nil
	}
	tagged, err := s.findTagged(repo, parents)
	if err != nil || (len(tagged) == 0 && len(parents) == maxParents) {
		return true
	}
	return slices.ContainsFunc(tagged, func(d digest.Digest) bool {
		i := &image{repo: repo, digest: d}
		return s.loadImageParts(ctx, i) != nil ||
			slices.ContainsFunc(i.parts.Parts, func(p oci.Part) bool { return p.Digest == part.Digest && isLacking(p) })
	})
}

// findTagged returns those of the manifests in queue, and of the indexes above them, that have a tag.
func (s *Service) findTagged(repo string, queue []digest.Digest) (tagged []digest.Digest, err error) {
	err = s.Catalog.ViewTags(func(view *metadata.TagView) error {
		for visited := map[digest.Digest]bool{}; len(queue) > 0 && len(tagged) < maxParents; queue = queue[1:] {
			if visited[queue[0]] {
				continue
			}
			visited[queue[0]] = true
			ties, err := view.Holders(repo, queue[0])
			if err != nil && !oci.IsManifestUnknown(err) {
				return err
			}
			queue = append(queue, ties.Parents...)
			if len(ties.Tags) > 0 {
				tagged = append(tagged, queue[0])
			}
		}
		return nil
	})
	return tagged, err
}
