package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// imageName is an image as a command line names it.
type imageName struct {
	repo string
	ref  oci.Reference
	said bool // the command line has a tag or a digest; else ref is latest

	beside string // the tag of NAME:TAG@DIGEST
}

// String returns the name as clients write it.
func (i imageName) String() string {
	if i.ref.Digest != "" {
		return i.repo + "@" + i.ref.Digest.String()
	}
	return i.repo + ":" + i.ref.Tag
}

// image reads the name of an image, with or without this registry's host.
func (r *remote) image(text string) (imageName, error) {
	i, err := parseImage(r.withoutHost(text))
	if err != nil {
		return i, usageError{err}
	}
	return i, nil
}

// digestPrefix matches a digest, or enough of its beginning.
var digestPrefix = regexp.MustCompile(`^(sha256:[0-9a-f]{4,64}|sha512:[0-9a-f]{4,128})$`)

// withDigest returns i with a digest that may be short, in place of its tag.
func (i imageName) withDigest(sum string) (imageName, error) {
	if !digestPrefix.MatchString(sum) {
		return i, usageError{fmt.Errorf("invalid digest %.160q: must be sha256: and its first 4 digits or more", sum)}
	}
	if i.said {
		i.beside = i.ref.Tag
	}
	i.ref, i.said = oci.Reference{Digest: digest.Digest(sum)}, true
	return i, nil
}

// hasDigest reports whether i has the digest d, or its beginning.
func (i imageName) hasDigest(d digest.Digest) bool {
	return i.ref.Digest != "" && strings.HasPrefix(d.String(), i.ref.Digest.String())
}

func (i imageName) matches(t admin.TagInfo) bool { return t.Tag == i.ref.Tag || i.hasDigest(t.Digest) }

// shortImage is image for commands that take short digests, as tables print them.
func (r *remote) shortImage(text string) (imageName, error) {
	named, sum, pinned := strings.Cut(text, "@")
	i, err := r.image(named)
	if err != nil || !pinned {
		return i, err
	}
	return i.withDigest(sum)
}

// imageToChange is shortImage for commands that must not act on the wrong registry.
func (r *remote) imageToChange(ctx context.Context, text string) (imageName, error) {
	i, err := r.shortImage(text)
	if err != nil {
		return i, err
	}
	return i, r.checkHost(ctx, text)
}

// imageFilter reads the optional argument of a list, whose repository may be a pattern.
func (r *remote) imageFilter(args []string) (i imageName, err error) {
	if len(args) == 0 {
		return i, nil
	}
	named, sum, pinned := strings.Cut(r.withoutHost(args[0]), "@")
	i.repo, i.ref.Tag, i.said = cutTag(named)
	if pinned {
		return i.withDigest(sum)
	}
	return i, nil
}

// wholeDigest returns i with the whole digest in place of a short one. Only that needs the
// right to list.
func (r *remote) wholeDigest(ctx context.Context, i imageName) (imageName, error) {
	if i.ref.Digest == "" || i.ref.Digest.Validate() == nil {
		return i, nil
	}
	o, err := r.outline(ctx, i)
	i.ref.Digest = o.Digest
	return i, err
}

// outline returns a manifest with its tags, and the indexes and manifests next to it.
func (r *remote) outline(ctx context.Context, i imageName) (admin.ImageOutline, error) {
	return r.client().Outline(ctx, i.repo, i.ref.String())
}

// parseImage reads a name with a tag or a digest, or both, of which the digest
// counts.
func parseImage(text string) (i imageName, err error) {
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
	i.repo, i.said = repo, tagged || pinned
	if pinned {
		i.ref.Digest, err = oci.ParseDigest(sum)
		return i, err
	}
	i.ref.Tag = cmp.Or(tag, "latest")
	return i, nil
}

// cutTag cuts the tag off a name. A colon before a slash begins the port of a host.
func cutTag(name string) (repo, tag string, found bool) {
	colon := strings.LastIndexByte(name, ':')
	if colon <= strings.LastIndexByte(name, '/') {
		return name, "", false
	}
	return name[:colon], name[colon+1:], true
}

// withoutHost takes the registry's host off an image's name, as docker needs it there. A
// name with a port is always one. Other first components are the host only where it is
// that of --server, since repositories may be called like hosts. Commands that change
// something call checkHost too.
func (r *remote) withoutHost(name string) string {
	host, rest, found := strings.Cut(name, "/")
	if !found {
		return name
	}
	if strings.Contains(host, ":") || host == "localhost" {
		return rest
	}
	if u, err := url.Parse(withScheme(r.server)); err == nil && strings.EqualFold(host, u.Hostname()) {
		return rest
	}
	return name
}

// explain says which tags there are where the one that was asked for is not.
func (r *remote) explain(ctx context.Context, err error, i imageName) error {
	if client.StatusCode(err) != http.StatusNotFound || i.ref.Tag == "" {
		return err
	}
	tags, listErr := r.tags(ctx, i.repo)
	var refusal *client.Error
	switch {
	case errors.As(listErr, &refusal) && refusal.Code == "NAME_UNKNOWN":
		return fmt.Errorf("there is no repository %s; flotilla images lists those that there are", i.repo)
	case listErr != nil || slices.ContainsFunc(tags.Tags, func(t admin.TagInfo) bool { return t.Tag == i.ref.Tag }):
		return err
	case len(tags.Tags) == 0:
		return fmt.Errorf("no tag %s; %s has no tags", i.ref.Tag, i.repo)
	}
	const most = 8
	names := make([]string, len(tags.Tags))
	for n, t := range tags.Tags {
		names[n] = t.Tag
	}
	there := strings.Join(names[:min(len(names), most)], ", ")
	if more := len(names) - most; more > 0 {
		there += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Errorf("no tag %s; there are: %s", i.ref.Tag, there)
}

// tags returns all tags of a repository, those that were set last first.
func (r *remote) tags(ctx context.Context, repo string) (admin.TagList, error) {
	all, err := r.client().Tags(ctx, repo)
	slices.SortStableFunc(all.Tags, func(a, b admin.TagInfo) int { return b.Set.Compare(a.Set) })
	return all, err
}
