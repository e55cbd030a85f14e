package frame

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
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ImageName is an image reference from the command line.
type ImageName struct {
	Repo   string
	Ref    oci.Reference
	HasRef bool // a tag or digest was given; otherwise Ref is the tag latest

	TagWithDigest string // the tag in NAME:TAG@DIGEST; Ref then holds only the digest
}

// String returns NAME:TAG or NAME@DIGEST.
func (i ImageName) String() string {
	if i.Ref.Digest != "" {
		return i.Repo + "@" + i.Ref.Digest.String()
	}
	return i.Repo + ":" + i.Ref.Tag
}

// DigestPrefix matches a digest, or a prefix of at least four digits.
var DigestPrefix = regexp.MustCompile(`^(sha256:[0-9a-f]{4,64}|sha512:[0-9a-f]{4,128})$`)

// WithDigest returns i with its tag replaced by a digest or digest prefix.
func (i ImageName) WithDigest(sum string) (ImageName, error) {
	if !DigestPrefix.MatchString(sum) {
		return i, cli.NewUsageError(fmt.Errorf("invalid digest %.160q: must be sha256: followed by at least 4 hex digits", sum))
	}
	if i.HasRef {
		i.TagWithDigest = i.Ref.Tag
	}
	i.Ref = oci.Reference{Digest: digest.Digest(sum)}
	i.HasRef = true
	return i, nil
}

// MatchesDigest reports whether i has a digest that is d or a prefix of d.
func (i ImageName) MatchesDigest(d digest.Digest) bool {
	return i.Ref.Digest != "" && strings.HasPrefix(d.String(), i.Ref.Digest.String())
}

// MatchesTag reports whether the name has the tag or the digest of t.
func (i ImageName) MatchesTag(t admin.TagInfo) bool {
	return t.Tag == i.Ref.Tag || i.MatchesDigest(t.Digest)
}

// ParseImage parses an image reference, with or without this registry's host. It accepts the short digests that
// tables print.
func ParseImage(ctx context.Context, r *cli.Remote, text string, use ImageUse) (ImageName, error) {
	text, err := StripImageHost(ctx, r, text, use)
	if err != nil {
		return ImageName{}, err
	}
	named, sum, pinned := strings.Cut(text, "@")
	i, err := parseReference(named)
	if err != nil {
		return i, cli.NewUsageError(err)
	}
	if pinned {
		return i.WithDigest(sum)
	}
	return i, nil
}

// ParseImageFilter parses the optional argument of a list command. The repository may be a pattern.
func ParseImageFilter(ctx context.Context, r *cli.Remote, args []string, use ImageUse) (i ImageName, err error) {
	if len(args) == 0 {
		return i, nil
	}
	text, err := StripImageHost(ctx, r, args[0], use)
	if err != nil {
		return i, err
	}
	named, sum, pinned := strings.Cut(text, "@")
	i.Repo, i.Ref.Tag, i.HasRef = CutTag(named)
	if pinned {
		return i.WithDigest(sum)
	}
	return i, nil
}

// ExpandShortDigest replaces a short digest in i by the full one. Only a short digest causes a
// request, which needs the list permission.
func ExpandShortDigest(ctx context.Context, r *cli.Remote, i ImageName) (ImageName, error) {
	if i.Ref.Digest == "" || i.Ref.Digest.Validate() == nil {
		return i, nil
	}
	o, err := FetchOutline(ctx, r, i)
	i.Ref.Digest = o.Digest
	return i, err
}

// FetchOutline returns a manifest's tags, parent indexes and child manifests.
func FetchOutline(ctx context.Context, r *cli.Remote, i ImageName) (admin.ImageOutline, error) {
	return r.Client().Outline(ctx, i.Repo, i.Ref.String())
}

// parseReference parses a name with an optional tag and digest. If both are given, the digest wins.
func parseReference(text string) (i ImageName, err error) {
	named, sum, pinned := strings.Cut(text, "@")
	repo, tag, tagged := CutTag(named)
	if tagged {
		if err := oci.CheckTag(tag); err != nil {
			return i, err
		}
	}
	if err := oci.CheckName(repo); err != nil {
		return i, err
	}
	i.Repo = repo
	i.HasRef = tagged || pinned
	if pinned {
		i.Ref.Digest, err = oci.ParseDigest(sum)
		return i, err
	}
	i.Ref.Tag = cmp.Or(tag, "latest")
	return i, nil
}

// CutTag splits the tag off a name. A colon before the last slash belongs to a host's port.
func CutTag(name string) (repo, tag string, found bool) {
	colon := strings.LastIndexByte(name, ':')
	if colon <= strings.LastIndexByte(name, '/') {
		return name, "", false
	}
	return name[:colon], name[colon+1:], true
}

// ExplainMissingTag replaces a 404 for a tag by an error that lists the existing tags. It returns
// other errors unchanged.
func ExplainMissingTag(ctx context.Context, r *cli.Remote, err error, i ImageName) error {
	if hasErrorCode(err, oci.ErrNameUnknown) {
		return missingRepositoryError(i.Repo)
	}
	if client.StatusCode(err) != http.StatusNotFound || i.Ref.Tag == "" {
		return err
	}
	tags, listErr := FetchTagsNewestFirst(ctx, r, i.Repo)
	switch {
	case hasErrorCode(listErr, oci.ErrNameUnknown):
		return missingRepositoryError(i.Repo)
	case listErr != nil && hasErrorCode(err, oci.ErrManifestUnknown): // the account may pull, but not list
		return fmt.Errorf("no tag %s in %s", i.Ref.Tag, i.Repo)
	case listErr != nil || slices.ContainsFunc(tags.Tags, func(t admin.TagInfo) bool { return t.Tag == i.Ref.Tag }):
		return err
	case len(tags.Tags) == 0:
		return fmt.Errorf("no tag %s; %s has no tags", i.Ref.Tag, i.Repo)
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
	return fmt.Errorf("no tag %s; there are: %s", i.Ref.Tag, there)
}

// IsUnknownImage reports whether a node has answered that it lacks a repository, a tag or a digest.
func IsUnknownImage(err error) bool {
	return hasErrorCode(err, oci.ErrNameUnknown) || hasErrorCode(err, oci.ErrManifestUnknown)
}

// hasErrorCode reports whether a node has answered with the code of kind.
func hasErrorCode(err error, kind *oci.Error) bool {
	refusal, ok := errors.AsType[*client.Error](err)
	return ok && refusal.Code == kind.Code
}

func missingRepositoryError(repo string) error {
	return fmt.Errorf("there is no repository %s; flotilla images lists the repositories", repo)
}

// FetchTagsNewestFirst returns all tags of a repository, most recently set first.
func FetchTagsNewestFirst(ctx context.Context, r *cli.Remote, repo string) (admin.TagList, error) {
	all, err := r.Client().Tags(ctx, repo)
	slices.SortStableFunc(all.Tags, func(a, b admin.TagInfo) int { return b.Set.Compare(a.Set) })
	return all, err
}

// WarnIfUnmatched warns if filter selects no repository or no image, and reports whether it has warned. It is for commands
// whose empty result reads as good news. They have their result already, so a failed look-up is no error.
func WarnIfUnmatched(c *cobra.Command, r *cli.Remote, filter ImageName) bool {
	if filter.Repo == "" {
		return false
	}
	all, err := r.Client().Images(c.Context(), filter.Repo)
	if err != nil {
		return false
	}
	if len(all.Images) == 0 {
		cli.Warnf(c, "no repository matches %s among those that you may list; see flotilla images", filter.Repo)
		return true
	}
	if !filter.HasRef {
		return false
	}
	for _, image := range all.Images {
		_, err := r.Client().Outline(c.Context(), image.Repository, cmp.Or(filter.Ref.Digest.String(), filter.Ref.Tag))
		if !hasErrorCode(err, oci.ErrManifestUnknown) {
			return false
		}
	}
	cli.Warnf(c, "no image matches %s", filter)
	return true
}
