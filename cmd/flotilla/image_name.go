package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// imageName is an image reference from the command line.
type imageName struct {
	repo   string
	ref    oci.Reference
	hasRef bool // a tag or digest was given; otherwise ref is the tag latest

	tagWithDigest string // the tag in NAME:TAG@DIGEST; ref then holds only the digest
}

// String returns NAME:TAG or NAME@DIGEST.
func (i imageName) String() string {
	if i.ref.Digest != "" {
		return i.repo + "@" + i.ref.Digest.String()
	}
	return i.repo + ":" + i.ref.Tag
}

// digestPrefix matches a digest, or a prefix of at least four digits.
var digestPrefix = regexp.MustCompile(`^(sha256:[0-9a-f]{4,64}|sha512:[0-9a-f]{4,128})$`)

// withDigest returns i with its tag replaced by a digest or digest prefix.
func (i imageName) withDigest(sum string) (imageName, error) {
	if !digestPrefix.MatchString(sum) {
		return i, cli.NewUsageError(fmt.Errorf("invalid digest %.160q: must be sha256: followed by at least 4 hex digits", sum))
	}
	if i.hasRef {
		i.tagWithDigest = i.ref.Tag
	}
	i.ref = oci.Reference{Digest: digest.Digest(sum)}
	i.hasRef = true
	return i, nil
}

// matchesDigest reports whether i has a digest that is d or a prefix of d.
func (i imageName) matchesDigest(d digest.Digest) bool {
	return i.ref.Digest != "" && strings.HasPrefix(d.String(), i.ref.Digest.String())
}

func (i imageName) matchesTag(t admin.TagInfo) bool {
	return t.Tag == i.ref.Tag || i.matchesDigest(t.Digest)
}

// parseImage parses an image reference, with or without this registry's host. It accepts the short digests that
// tables print.
func (r *remote) parseImage(ctx context.Context, text string, use imageUse) (imageName, error) {
	text, err := r.stripImageHost(ctx, text, use)
	if err != nil {
		return imageName{}, err
	}
	named, sum, pinned := strings.Cut(text, "@")
	i, err := parseReference(named)
	if err != nil {
		return i, cli.NewUsageError(err)
	}
	if pinned {
		return i.withDigest(sum)
	}
	return i, nil
}

// parseImageFilter parses the optional argument of a list command. The repository may be a pattern.
func (r *remote) parseImageFilter(ctx context.Context, args []string, use imageUse) (i imageName, err error) {
	if len(args) == 0 {
		return i, nil
	}
	text, err := r.stripImageHost(ctx, args[0], use)
	if err != nil {
		return i, err
	}
	named, sum, pinned := strings.Cut(text, "@")
	i.repo, i.ref.Tag, i.hasRef = cutTag(named)
	if pinned {
		return i.withDigest(sum)
	}
	return i, nil
}

// expandShortDigest replaces a short digest in i by the full one. Only a short digest causes a
// request, which needs the list permission.
func (r *remote) expandShortDigest(ctx context.Context, i imageName) (imageName, error) {
	if i.ref.Digest == "" || i.ref.Digest.Validate() == nil {
		return i, nil
	}
	o, err := r.fetchOutline(ctx, i)
	i.ref.Digest = o.Digest
	return i, err
}

// fetchOutline returns a manifest's tags, parent indexes and child manifests.
func (r *remote) fetchOutline(ctx context.Context, i imageName) (admin.ImageOutline, error) {
	return r.Client().Outline(ctx, i.repo, i.ref.String())
}

// parseReference parses a name with an optional tag and digest. If both are given, the digest wins.
func parseReference(text string) (i imageName, err error) {
	named, sum, pinned := strings.Cut(text, "@")
	repo, tag, tagged := cutTag(named)
	if tagged {
		if err := oci.CheckTag(tag); err != nil {
			return i, err
		}
	}
	if err := oci.CheckName(repo); err != nil {
		return i, err
	}
	i.repo = repo
	i.hasRef = tagged || pinned
	if pinned {
		i.ref.Digest, err = oci.ParseDigest(sum)
		return i, err
	}
	i.ref.Tag = cmp.Or(tag, "latest")
	return i, nil
}

// cutTag splits the tag off a name. A colon before the last slash belongs to a host's port.
func cutTag(name string) (repo, tag string, found bool) {
	colon := strings.LastIndexByte(name, ':')
	if colon <= strings.LastIndexByte(name, '/') {
		return name, "", false
	}
	return name[:colon], name[colon+1:], true
}

// explainMissingTag replaces a 404 for a tag by an error that lists the existing tags. It returns
// other errors unchanged.
func (r *remote) explainMissingTag(ctx context.Context, err error, i imageName) error {
	if hasErrorCode(err, oci.ErrNameUnknown) {
		return missingRepositoryError(i.repo)
	}
	if client.StatusCode(err) != http.StatusNotFound || i.ref.Tag == "" {
		return err
	}
	tags, listErr := r.fetchTagsNewestFirst(ctx, i.repo)
	switch {
	case hasErrorCode(listErr, oci.ErrNameUnknown):
		return missingRepositoryError(i.repo)
	case listErr != nil && hasErrorCode(err, oci.ErrManifestUnknown): // the account may pull, but not list
		return fmt.Errorf("no tag %s in %s", i.ref.Tag, i.repo)
	case listErr != nil || slices.ContainsFunc(tags.Tags, func(t admin.TagInfo) bool { return t.Tag == i.ref.Tag }):
		return err
	case len(tags.Tags) == 0:
		return fmt.Errorf("no tag %s; %s has no tags", i.ref.Tag, i.repo)
	}
	const most = 8
	var names, attachments []string
	for _, t := range tags.Tags {
		if oci.AttachedTo(t.Tag) == "" {
			names = append(names, t.Tag)
		} else {
			attachments = append(attachments, t.Tag)
		}
	}
	if len(names) == 0 {
		names = attachments
	}
	there := strings.Join(names[:min(len(names), most)], ", ")
	if more := len(names) - most; more > 0 {
		there += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Errorf("no tag %s; there are: %s", i.ref.Tag, there)
}

// hasErrorCode reports whether a node has answered with the code of kind.
func hasErrorCode(err error, kind *oci.Error) bool {
	refusal, ok := errors.AsType[*client.Error](err)
	return ok && refusal.Code == kind.Code
}

func missingRepositoryError(repo string) error {
	return fmt.Errorf("there is no repository %s; flotilla images lists the repositories", repo)
}

// fetchTagsNewestFirst returns all tags of a repository, most recently set first.
func (r *remote) fetchTagsNewestFirst(ctx context.Context, repo string) (admin.TagList, error) {
	all, err := r.Client().Tags(ctx, repo)
	slices.SortStableFunc(all.Tags, func(a, b admin.TagInfo) int { return b.Set.Compare(a.Set) })
	return all, err
}
