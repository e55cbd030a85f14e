package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// maxImagesFileBytes leaves room for UTF-16, comments and repetitions.
const maxImagesFileBytes = 8 << 20

// ImagesFlag holds --images and --list.
type ImagesFlag struct{ file, list string }

// AddFlags adds both flags.
func (f *ImagesFlag) AddFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.file, "images", "", "file with one NAME:TAG or NAME@DIGEST on each line, or - for standard input")
	c.Flags().StringVar(&f.list, "list", "", "name of the list in --images; a list replaces the earlier one of its name (default: the file's name)")
}

// AddAttachmentsFlag adds --attachments. condition begins its help text.
func AddAttachmentsFlag(c *cobra.Command, kinds *[]string, condition string) {
	c.Flags().StringSliceVar(kinds, "attachments", nil, condition+": kinds of attachment to replicate: signature, attestation, sbom, provenance, other, or none (default: all)")
}

// ListName returns the name of the list, or "" if neither flag is given.
func (f ImagesFlag) ListName() string {
	if f.list != "" || f.file == "" {
		return f.list
	}
	return filepath.Base(f.file)
}

// ReadNames returns the images of the file under their names in the mesh, or "" if neither flag is given.
func (f ImagesFlag) ReadNames(c *cobra.Command, r *Remote) (admin.NameList, error) {
	switch {
	case f.ListName() == "":
		return "", nil
	case f.file == "":
		return "", NewUsageError(errors.New("--list needs --images"))
	case f.list == "" && (f.file == "-" || strings.HasPrefix(f.file, "/dev/fd/") || f.file == "/dev/stdin"):
		return "", NewUsageError(errors.New("--images from a pipe needs a name for the list: add --list NAME"))
	}
	list, err := f.readFile(c)
	if err != nil {
		return "", NewUsageError(fmt.Errorf("--images %s: %w", f.file, err))
	}
	return r.ResolveNames(c, list)
}

func (f ImagesFlag) readFile(c *cobra.Command) (_ admin.NameList, err error) {
	var in io.ReadCloser
	if f.file == "-" {
		in = NewCancelableReader(c.Context(), c.InOrStdin())
	} else if in, err = os.Open(f.file); err != nil {
		return "", err
	}
	defer in.Close()
	text, err := io.ReadAll(io.LimitReader(in, maxImagesFileBytes+1))
	if err != nil || len(text) > maxImagesFileBytes {
		return "", cmp.Or(err, fmt.Errorf("it is larger than %d MiB", maxImagesFileBytes>>20))
	}

	text, err = textfile.Decode(text)
	if err != nil {
		return "", fmt.Errorf("it %w", err)
	}
	list := admin.NameList(text)
	_, err = list.Parse()
	return list, err
}

// ResolveNames spells the images of a list as the mesh does, and contacts no host that the list names. It drops
// the mesh's own hosts, and adds that of Docker Hub to the names that mean its images.
func (r *Remote) ResolveNames(c *cobra.Command, list admin.NameList) (admin.NameList, error) {
	isOwnHost, err := r.fetchOwnHosts(c.Context())
	if err != nil {
		return "", err
	}
	hub, err := r.fetchHubResolver(c.Context())
	if err != nil {
		return "", err
	}
	list, err = list.Resolve(func(repo string) (string, bool) {
		switch first, rest, hasFolder := strings.Cut(repo, "/"); {
		case hasFolder && isOwnHost[first]:
			return rest, false
		case hasFolder && (strings.ContainsAny(first, "._") || first == "localhost"):
			return repo, false
		}
		return hub.resolve(repo)
	})
	if err = cmp.Or(err, list.Check()); err != nil {
		return "", NewUsageError(err)
	}
	PrintWarnings(c, hub.listWarnings())
	return list, nil
}

// fetchOwnHosts returns the hosts of the mesh, spelled as in an admin.ImageName.
func (r *Remote) fetchOwnHosts(ctx context.Context) (map[string]bool, error) {
	ours, err := r.Identify(ctx)
	hosts := map[string]bool{}
	for _, address := range []string{WithScheme(r.Server), ours.PublicURL, "//" + ours.RegistryName} {
		if u, err := url.Parse(address); err == nil {
			host := oci.EscapeHost(strings.TrimSuffix(strings.ToLower(u.Host), ":443"))
			hosts[host], hosts[host+"_443"] = true, true
		}
	}
	return hosts, err
}

// hubResolver decides which names without a host are Docker Hub's, and records those that need a warning.
type hubResolver struct {
	isMirrored   bool // Docker Hub is an upstream
	repositories map[string]bool
	folders      map[string]bool // the first components of repositories

	expanded  []string // taken for Docker Hub's
	ambiguous []string // the mesh's own, although it also has Docker Hub's of that name
	withheld  []string // not in the mesh, and not taken for Docker Hub's
}

func (r *Remote) fetchHubResolver(ctx context.Context) (*hubResolver, error) {
	mirrored, err := r.Client().Upstreams(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := r.Client().Images(ctx, "")
	h := &hubResolver{repositories: map[string]bool{}, folders: map[string]bool{}}
	h.isMirrored = slices.ContainsFunc(mirrored.Upstreams, func(u admin.UpstreamStatus) bool { return u.Host == "docker.io" })
	for _, image := range stored.Images {
		first, _, _ := strings.Cut(image.Repository, "/")
		h.repositories[image.Repository] = true
		h.folders[first] = true
	}
	return h, err
}

// resolve prefers a repository that the mesh has, so that a push to another one does not change what a list means. An
// unknown name in a folder of the mesh may be private, and is not sent to Docker Hub.
func (h *hubResolver) resolve(repo string) (_ string, isOnHub bool) {
	first, _, hasFolder := strings.Cut(repo, "/")
	onHub := "docker.io/" + repo
	if !hasFolder {
		onHub = "docker.io/library/" + repo
	}
	switch {
	case h.repositories[repo] && h.repositories[onHub]:
		h.ambiguous = append(h.ambiguous, repo)
	case h.repositories[repo]:
	case h.repositories[onHub], h.isMirrored && !h.folders[first]:
		h.expanded = append(h.expanded, onHub)
		return onHub, true
	case h.isMirrored:
		h.withheld = append(h.withheld, repo)
	}
	return repo, false
}

func (h *hubResolver) listWarnings() (warnings []string) {
	add := func(names []string, which, advice string) {
		if len(names) > 0 {
			warnings = append(warnings, fmt.Sprintf("names without a host that %s: %d, such as %s%s", which, len(names), names[0], advice))
		}
	}
	const advice = "; write docker.io/ before those that mean Docker Hub's"
	add(h.expanded, "were read as Docker Hub images", "")
	add(h.ambiguous, "were read as the mesh's own images, although it also has them from Docker Hub", advice)
	add(h.withheld, "the mesh lacks, and that were read as its own images because it has their folder", advice)
	return warnings
}
