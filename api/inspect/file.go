package inspect

import (
	"context"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxFiles limits the files of an artifact in its description.
const maxFiles = 100

// listFiles returns the first n layers of m.
func (r *reader) listFiles(m *manifest, n int) (files []admin.ImageFile) {
	if len(m.Layers) > n {
		r.warn("only the first %d files of %.19s are shown", n, m.digest)
	}
	for _, layer := range m.Layers[:min(len(m.Layers), n)] {
		files = append(files, m.toFile(layer))
	}
	return files
}

func (m *manifest) toFile(layer descriptor) admin.ImageFile {
	return admin.ImageFile{
		Digest: layer.Digest, Size: layer.size(), MediaType: admin.Truncate(layer.MediaType, maxNameSize),
		Name: admin.Truncate(layer.Annotations[v1.AnnotationTitle], maxNameSize), PredicateType: admin.Truncate(m.predicateType(layer), maxNameSize),
	}
}

// FindFile returns the layer with the digest file of the manifest d.
func (in *Inspector) FindFile(ctx context.Context, repo string, d, file digest.Digest) (admin.ImageFile, error) {
	ctx, cancel := context.WithTimeout(ctx, in.options.Timeout)
	defer cancel()
	r := reader{Inspector: in, repo: repo, blobsLeft: 1}
	m := r.readManifest(ctx, d)
	switch {
	case m == nil && len(r.warnings) > 0:
		return admin.ImageFile{}, oci.ErrUnavailable.Because("%s", r.warnings[0])
	case m == nil:
		return admin.ImageFile{}, oci.ErrManifestUnknown
	}
	i := slices.IndexFunc(m.Layers, func(layer descriptor) bool { return layer.Digest == file })
	if i < 0 {
		return admin.ImageFile{}, oci.ErrBlobUnknown.Because("the manifest %s has no file %s", d, file)
	}
	return m.toFile(m.Layers[i]), nil
}

// IsText reports whether the media type of f stands for JSON, XML, YAML or other text.
func IsText(f admin.ImageFile) bool {
	return textExtension(f.MediaType) != "" || slices.Contains([]string{".json", ".xml", ".yaml", ".txt", ".spdx", ".md"}, path.Ext(f.Name))
}

func textExtension(mediaType string) string {
	for _, format := range []string{"json", "xml", "yaml"} {
		if strings.HasSuffix(mediaType, format) {
			return "." + format
		}
	}
	if strings.HasPrefix(mediaType, "text/") {
		return ".txt"
	}
	return ""
}

// safeFileName matches names that need no quoting, and that no system runs or renders when opened.
var safeFileName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+-]{0,99}\.(json|jsonl|yaml|txt|spdx|md|sig|pem|tar|tgz|gz|zst|gguf|safetensors)$`)

// DownloadName returns the name under which a browser saves f: the name that f states if that is
// safe, and otherwise one made of the repository and the digest.
func DownloadName(repo string, f admin.ImageFile) string {
	if name := path.Base(f.Name); safeFileName.MatchString(name) {
		return name
	}
	extension := textExtension(f.MediaType)
	switch {
	case extension == ".xml": // a browser would run the scripts of an XML file
		extension = ".xml.txt"
	case strings.HasSuffix(f.MediaType, "tar+gzip"):
		extension = ".tgz"
	case extension == "":
		extension = ".bin"
	}
	return path.Base(repo) + "-" + f.Digest.Encoded()[:12] + extension
}
