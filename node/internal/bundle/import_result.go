package bundle

import (
	"cmp"
	"context"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

func (r *importRun) describeResult(applied edge.ApplyResult) admin.BundleImport {
	result := admin.BundleImport{
		Tags: len(r.bundle.List.Images), Bytes: format.SumSizes(r.plan.needed), Held: applied.Held, Older: applied.IsOlder,
		Switched: formatNames(applied.Switched), Removed: formatNames(applied.Removed),
	}
	for _, image := range r.bundle.List.Images {
		if image.IsBlocked() && !applied.IsOlder {
			result.Blocked = append(result.Blocked, image.Name().String())
		}
	}
	for _, blob := range r.plan.needed {
		result.Blobs = append(result.Blobs, blob.Digest)
	}
	for _, tag := range applied.Incomplete {
		result.Incomplete = append(result.Incomplete, admin.UnchangedTag{Name: tag.Repo + ":" + tag.Tag, Reason: cmp.Or(tag.Message, string(tag.Reason))})
	}
	for _, blob := range applied.MissingBlobs {
		result.Missing = append(result.Missing, blob.Digest)
	}
	return result
}

func formatNames(names []sitelist.Name) (texts []string) {
	for _, name := range names {
		texts = append(texts, name.String())
	}
	return texts
}

// describePreview returns the predicted result of the import. It corrects the applier's dry run, which
// assumes that every tag can switch to its new image. For an older bundle it predicts only the blobs.
func (r *importRun) describePreview(ctx context.Context, preview edge.ApplyResult) (admin.BundleImport, error) {
	if preview.IsOlder {
		preview = edge.ApplyResult{IsOlder: true}
	}
	preview.Incomplete = slices.DeleteFunc(preview.Incomplete, func(tag edge.IncompleteTag) bool {
		return tag.Reason == sitelist.ReasonStaged && len(r.plan.missing[sitelist.Name{Repo: tag.Repo, Tag: tag.Tag}]) > 0
	})
	names := preview.Switched
	for name := range r.plan.missing { // a tag that need not switch may have lost a blob
		isHeld := func(tag edge.IncompleteTag) bool { return tag.Repo == name.Repo && tag.Tag == name.Tag }
		if image, _ := r.bundle.List.Find(name); !image.IsBlocked() && !preview.IsOlder && !slices.ContainsFunc(preview.Incomplete, isHeld) {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, sitelist.Name.Compare)
	names = slices.Compact(names)
	obstacles, err := r.findBlockedTags(names)
	if err != nil {
		return admin.BundleImport{}, err
	}
	result := r.describeResult(preview)
	result.Switched, result.LacksBytes = nil, r.lackingBytes(ctx)
	for _, name := range names {
		if reason := obstacles[name]; reason == "" {
			result.Switched = append(result.Switched, name.String())
		} else {
			result.Incomplete = append(result.Incomplete, admin.UnchangedTag{Name: name.String(), Reason: reason})
			result.Missing = append(result.Missing, r.plan.missing[name]...)
			result.Removed = nil
		}
	}
	slices.Sort(result.Missing)
	result.Missing = slices.Compact(result.Missing)
	return result, ctx.Err()
}

// findBlockedTags returns the tags among names that cannot switch to their new image, each with the reason.
func (r *importRun) findBlockedTags(names []sitelist.Name) (map[sitelist.Name]string, error) {
	obstacles := map[sitelist.Name]string{}
	blockedGroups := map[string]sitelist.Name{}
	for _, name := range names {
		current, err := r.cfg.Catalog.TagHere(name.Repo, name.Tag)
		switch {
		case err != nil:
			return nil, err
		case len(r.plan.missing[name]) > 0:
			obstacles[name] = "a part of the image is missing"
		case current.Digest != "" && r.cfg.IsImmutable(name.Repo, name.Tag):
			obstacles[name] = "tag " + name.Tag + " is immutable"
		default:
			continue
		}
		if image, _ := r.bundle.List.Find(name); image.Group != "" {
			blockedGroups[image.Group] = name
		}
	}
	for _, name := range names {
		image, _ := r.bundle.List.Find(name)
		if blocker, ok := blockedGroups[image.Group]; ok && obstacles[name] == "" {
			obstacles[name] = "it switches atomically with " + blocker.String()
		}
	}
	return obstacles, nil
}
