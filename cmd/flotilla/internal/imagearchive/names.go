package imagearchive

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const dockerHub = "docker.io"

// Naming decides the names that images get. The zero value uses their names in the archive, without
// the host of the registry.
type Naming struct {
	Repo string // replaces every repository
	Tag  string // replaces every tag, except those of signatures
	// KeepsHost gives images the names of a mirror, such as docker.io/library/nginx.
	KeepsHost bool
}

var errNoRepository = errors.New("the archive has an image without the name of a repository: give one with --repo, and a tag with --tag")

// resolve maps an image's repository and tag in the archive to the repository and tag to push it under.
// Either input may be empty. An image that was saved by digest has a repository but no tag.
func (n Naming) resolve(repo, tag string) (string, string, error) {
	if repo != "" {
		repo = n.localRepository(repo)
	}
	repo = cmp.Or(n.Repo, repo)
	if repo == "" {
		return "", "", errNoRepository
	}
	if err := oci.CheckName(repo); err != nil {
		return "", "", fmt.Errorf("%w; choose another name with --repo", err)
	}
	if oci.AttachedTo(tag) == "" {
		tag = cmp.Or(n.Tag, tag)
	}
	if err := oci.CheckTag(tag); err != nil && tag != "" {
		return "", "", fmt.Errorf("%w; choose another tag with --tag", err)
	}
	return repo, tag, nil
}

// localRepository returns the name in the mesh for a repository of the archive. All spellings of a repository
// map to the same name: docker writes nginx where containerd writes docker.io/library/nginx.
func (n Naming) localRepository(repo string) string {
	host, path, found := strings.Cut(repo, "/")
	if !found || !isHost(host) {
		host, path = dockerHub, repo
	}
	host = strings.ToLower(host)
	if host == "index."+dockerHub {
		host = dockerHub
	}
	if official, ok := strings.CutPrefix(path, "library/"); host == dockerHub && ok && !strings.Contains(official, "/") {
		path = official
	}
	switch {
	case !n.KeepsHost:
		return path
	case host == dockerHub && !strings.Contains(path, "/"):
		path = "library/" + path
	}
	return oci.EscapeHost(host) + "/" + path
}

// isHost reports whether the first component of a name is a registry.
func isHost(first string) bool { return first == "localhost" || strings.ContainsAny(first, ".:") }

// splitName splits REPO[:TAG][@DIGEST]. A colon before the last slash belongs to a port.
func splitName(name string) (repo, tag string) {
	name, _, _ = strings.Cut(name, "@")
	if colon := strings.LastIndexByte(name, ':'); colon > strings.LastIndexByte(name, '/') {
		return name[:colon], name[colon+1:]
	}
	return name, ""
}
