package inspect

import (
	"regexp"
	"slices"
	"strings"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// chartVersion matches the tags that helm accepts as a version. It writes the + of a version as _.
var chartVersion = regexp.MustCompile(`^v?\d+\.\d+\.\d+([-_].+)?$`)

// pullCommand returns the shell command that fetches the artifact q. kind and the manifest m determine which
// client it uses. The command is safe to paste into a shell, because it contains no text from the manifest.
func pullCommand(q Query, kind string, m *manifest) string {
	name := q.Host + "/" + q.Repository
	byDigest := name + "@" + q.Digest.String()
	reference := byDigest
	if q.Tag != "" {
		reference = name + ":" + q.Tag
	}
	ifPlain := func(flag string) string {
		if q.IsPlainHTTP {
			return " " + flag
		}
		return ""
	}
	client := m.findFormat().client
	hasFileNames := slices.ContainsFunc(m.Layers, func(d descriptor) bool { return d.Annotations[v1.AnnotationTitle] != "" })
	switch {
	case kind == admin.KindImage:
		return "docker pull " + reference
	case client == "helm" && chartVersion.MatchString(q.Tag):
		return "helm pull oci://" + name + " --version " + strings.ReplaceAll(q.Tag, "_", "+") + ifPlain("--plain-http")
	case client == "helm":
		return "helm pull oci://" + byDigest + ifPlain("--plain-http")
	case client == "docker buildx":
		return "docker buildx build --cache-from type=registry,ref=" + reference + " ."
	case client == "docker model":
		return "docker model pull " + reference
	case client == "ollama" && q.Tag != "":
		return "ollama pull " + reference + ifPlain("--insecure")
	case client == "modctl" && q.Tag != "", client == "kit":
		return client + " pull " + reference + ifPlain("--plain-http")
	case hasFileNames:
		return "oras pull " + reference + ifPlain("--plain-http")
	}
	return "oras copy " + reference + " --to-oci-layout artifact" + ifPlain("--from-plain-http") // oras pull skips layers without a name
}
