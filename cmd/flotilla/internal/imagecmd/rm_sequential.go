package imagecmd

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// removeSequentially implements rm for a mesh that cannot delete in one transaction, because a member runs an
// earlier release. It accepts only tags and digests, sends one request for each, and does not delete
// attachments.
func removeSequentially(c *cobra.Command, r *cli.Remote, all []removal, opts rmOptions) error {
	if i := slices.IndexFunc(all, func(one removal) bool { return !one.image.HasRef }); i >= 0 {
		return fmt.Errorf("%s: patterns, --untagged and --all need all members of the mesh to run %s; no changes made", all[i].Image, oci.DescribeLevel(admin.LevelZones))
	}
	all, err := planRemovals(c.Context(), r, all)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(all, func(one removal) bool { return one.image.Ref.Tag == "" }) {
		fmt.Fprintf(c.ErrOrStderr(), "Signatures and other attachments stay, because not all members of the mesh run %s.\n", oci.DescribeLevel(admin.LevelZones))
	}
	if proceed, err := previewAndConfirmRemovals(c, all, admin.Deletion{}, opts); !proceed {
		return err
	}
	done, err := removeImages(c, r, all)
	return errors.Join(err, cli.PrintResult(c, opts.asJSON, done, printRemoved))
}

// removalSet is the set of tags and manifests that the command removes.
type removalSet map[frame.ImageName]bool

// checkNoParentIndex returns an error if the manifest o is a child of an index that is not in the removal
// set.
func (g removalSet) checkNoParentIndex(repo string, o admin.ImageOutline) error {
	var names []string
	for _, index := range o.Indexes {
		if g[imageByDigest(repo, index.Digest)] {
			continue
		}
		tags := "no tags"
		if len(index.Tags) > 0 {
			tags = "tagged " + strings.Join(index.Tags, ", ")
		}
		names = append(names, fmt.Sprintf("%s@%s (%s)", repo, cli.ShortDigest(index.Digest), tags))
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%s@%s is part of the index %s, which would break; delete the index instead", repo, cli.ShortDigest(o.Digest), strings.Join(names, " and of "))
}

// planRemovals orders the removals and finds the child manifests that each one orphans. An index is removed
// before its children, so a command that fails halfway leaves no broken image.
func planRemovals(ctx context.Context, r *cli.Remote, waiting []removal) (all []removal, err error) {
	named := removalSet{}
	planned := removalSet{}
	for _, one := range waiting {
		named[one.image] = true
	}
	for len(waiting) > 0 {
		next := slices.IndexFunc(waiting, func(one removal) bool {
			return one.image.Ref.Tag != "" || planned.checkNoParentIndex(one.image.Repo, one.outline) == nil
		})
		if next < 0 {
			return nil, planned.checkNoParentIndex(waiting[0].image.Repo, waiting[0].outline)
		}
		one := waiting[next]
		planned[one.image] = true
		if one.image.Ref.Tag == "" {
			if one.Manifests, err = findOrphanedManifests(ctx, r, one, named, planned); err != nil {
				return nil, err
			}
		}
		all = append(all, one)
		waiting = slices.Delete(waiting, next, next+1)
	}
	for n := range all {
		survivors := planned.countSurvivors(all[n])
		all[n].result = admin.DeletionResult{TagCount: len(all[n].Tags), Platforms: len(all[n].Manifests), KeptTags: survivors, KeptManifests: survivors, Final: all[n].outline.Final}
	}
	return all, nil
}

// findOrphanedManifests returns the manifests that nothing needs once an index is deleted, and adds
// them to planned. It skips manifests in named, which have their own removal.
func findOrphanedManifests(ctx context.Context, r *cli.Remote, index removal, named, planned removalSet) (orphans []digest.Digest, err error) {
	for queue := slices.Clone(index.outline.Children); len(queue) > 0; queue = queue[1:] {
		child := imageByDigest(index.image.Repo, queue[0])
		if named[child] || planned[child] {
			continue
		}
		o, err := frame.FetchOutline(ctx, r, child)
		if err != nil {
			return nil, err
		}
		if len(o.Tags) == 0 && planned.checkNoParentIndex(child.Repo, o) == nil {
			planned[child] = true
			orphans = append(orphans, o.Digest)
			queue = append(queue, o.Children...)
		}
	}
	return orphans, nil
}

// countSurvivors returns how many other tags of an image, or child manifests of an index, are not in
// the set.
func (g removalSet) countSurvivors(one removal) (n int) {
	if one.image.Ref.Tag == "" {
		for _, d := range one.outline.Children {
			if !g[imageByDigest(one.image.Repo, d)] {
				n++
			}
		}
		return n
	}
	for _, tag := range one.outline.Tags {
		if !g[imageByTag(one.image.Repo, tag)] {
			n++
		}
	}
	return n
}

// removeImages carries out the plan. It stops at the first error, and returns what was removed until
// then.
func removeImages(c *cobra.Command, r *cli.Remote, all []removal) ([]removal, error) {
	ctx := c.Context()
	done := []removal{}
	for _, one := range all {
		if err := removeImage(ctx, r, one.image); err != nil {
			return done, fmt.Errorf("%s: %w", one.Image, err)
		}
		var err error
		one.Manifests, err = removeOrphanedManifests(c, r, one.image.Repo, one.Manifests)
		done = append(done, one)
		if err != nil {
			return done, err
		}
	}
	return done, nil
}

// removeOrphanedManifests deletes the child manifests of a deleted index. It checks each again,
// because a push may have started to use it while the prompt was shown.
func removeOrphanedManifests(c *cobra.Command, r *cli.Remote, repo string, all []digest.Digest) (done []digest.Digest, err error) {
	ctx := c.Context()
	for n, d := range all {
		o, err := frame.FetchOutline(ctx, r, imageByDigest(repo, d))
		if len(o.Tags) > 0 || len(o.Indexes) > 0 {
			continue
		}
		if err == nil {
			err = removeImage(ctx, r, imageByDigest(repo, d))
		}
		if err != nil && client.StatusCode(err) != http.StatusNotFound {
			var rest []string
			for _, d := range all[n:] {
				rest = append(rest, repo+"@"+cli.ShortDigest(d))
			}
			return done, fmt.Errorf("%w; to delete the rest of the index: %s", err, cli.FormatCommand(c, "rm "+strings.Join(rest, " ")))
		}
		done = append(done, d)
	}
	return done, nil
}

func removeImage(ctx context.Context, r *cli.Remote, i frame.ImageName) error {
	return r.Client().DeleteManifest(ctx, i.Repo, i.Ref.String())
}
