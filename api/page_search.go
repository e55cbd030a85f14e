package api

import (
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxSearchedRepositories limits the search for a digest without a repository.
const maxSearchedRepositories = 10_000

// digestPrefix matches a digest, or as few of its digits as the commands accept.
var digestPrefix = regexp.MustCompile(`^(sha256:[0-9a-f]{4,64}|sha512:[0-9a-f]{4,128})$`)

// attachmentTag matches a tag such as sha256-HEX.sig, also in the short form sha256-HEX*.sig that lists print.
var attachmentTag = regexp.MustCompile(`^(sha256|sha512)-([0-9a-f]{4,64})\*?(\.(sig|att|sbom))?$`)

// searchQuery is the text of the search field, taken apart.
type searchQuery struct {
	name   string // a repository, a part of a name, or a pattern; in lower case and without this registry's host
	ref    string // ":TAG" or "@DIGEST" after a valid name, or ""; the digest may be short
	digest string // a digest or its prefix, if the text may be one without a repository
}

// parseSearchQuery interprets text as a repository pattern, an image reference or a digest, which may be
// embedded in a pasted command or line of output. Any other text is treated as a substring of a repository
// name.
func (s *server) parseSearchQuery(r *http.Request, text string) (q searchQuery) {
	text = extractImageReference(text)
	lower := strings.ToLower(strings.TrimPrefix(text, "@"))
	if strings.HasPrefix(lower, "sha256:") || strings.HasPrefix(lower, "sha512:") {
		return searchQuery{name: lower, digest: lower}
	}
	if len(lower) >= 12 && digestPrefix.MatchString("sha256:"+lower) { // as the pages print it
		return searchQuery{name: lower, digest: "sha256:" + lower}
	}
	if m := attachmentTag.FindStringSubmatch(lower); m != nil {
		return searchQuery{name: m[1] + ":" + m[2], digest: m[1] + ":" + m[2]}
	}
	name, sum, _ := strings.Cut(text, "@")
	if colon := strings.LastIndexByte(name, ':'); colon > strings.LastIndexByte(name, '/') {
		if oci.CheckTag(name[colon+1:]) == nil {
			q.ref = name[colon:]
		} else if m := attachmentTag.FindStringSubmatch(name[colon+1:]); m != nil {
			q.ref = "@" + m[1] + ":" + m[2]
		}
		name = name[:colon]
	}
	if digestPrefix.MatchString(sum) {
		q.ref = "@" + sum
	}
	q.name = s.trimRegistryHost(r, strings.ToLower(name))
	if oci.CheckName(q.name) != nil {
		q.ref = ""
	}
	return q
}

// extractImageReference returns the word of pasted text that looks most like a reference, without a URL
// scheme or quotes. It appends the --version of a helm command as the tag.
func extractImageReference(text string) (reference string) {
	words := strings.Fields(text)
	best := -1
	version := ""
	for i, word := range words {
		if flag, value, ok := strings.Cut(word, "="); ok && flag == "--version" {
			version = value
		} else if i > 0 && words[i-1] == "--version" {
			version = word
			continue
		}
		if _, value, ok := strings.Cut(word, "ref="); ok { // BuildKit's type=registry,ref=NAME
			word, _, _ = strings.Cut(value, ",")
		}
		if strings.HasPrefix(word, "--") || (i > 0 && words[i-1] == "--platform") {
			continue
		}
		word = strings.Trim(word, "\"'`(),.…")
		if _, rest, ok := strings.Cut(word, "://"); ok {
			word = rest
		}
		if rank := scoreAsImageReference(word); rank > best || (rank == 0 && best == 0) { // a command ends with its image
			reference, best = word, rank
		}
	}
	version = strings.Trim(version, `"'`)
	if version != "" {
		reference += ":" + strings.ReplaceAll(version, "+", "_")
	}
	return reference
}

// scoreAsImageReference rates how much word looks like an image reference; a higher score is a better match.
// A time of day, which appears in the commands' table output, gets the lowest score.
func scoreAsImageReference(word string) int {
	switch {
	case strings.Trim(word, "0123456789:") == "" && strings.Contains(word, ":"), word == "":
		return -1
	case strings.ContainsAny(word, ":@") && !strings.HasSuffix(word, ":"):
		return 2
	case strings.Contains(word, "/"):
		return 1
	}
	return 0
}

// trimRegistryHost removes a leading registry host from name. The mesh does not know all of its own host
// names, and a repository name may start with something that looks like a host, so ambiguous cases are
// decided by which repository exists.
func (s *server) trimRegistryHost(r *http.Request, name string) string {
	host, rest, found := strings.Cut(name, "/")
	if !found || (host != "localhost" && !strings.ContainsAny(host, ".:")) {
		return name
	}
	if mirrored := oci.EscapeHost(host) + "/" + rest; s.isKnownRepository(r, mirrored) {
		return mirrored
	}
	_, own := s.clientSchemeAndHost(r)
	if strings.Contains(host, ":") || strings.EqualFold(host, own) || s.checkHostIsSelf(r, host) == nil || s.isKnownRepository(r, rest) {
		return rest
	}
	return name
}

// isKnownRepository reports whether name resolves to a repository that exists, and that the sender may
// pull from or list.
func (s *server) isKnownRepository(r *http.Request, name string) bool {
	if oci.CheckName(name) != nil {
		return false
	}
	if repo, ok := s.Mirror.Resolve("", name); ok {
		name = repo
	}
	if principal := requestStateFrom(r).principal; s.Auth.Allow(principal, name, auth.Pull) != nil && s.Auth.Allow(principal, name, auth.List) != nil {
		return false
	}
	_, err := s.Catalog.Tags(r.Context(), name, metadata.Page{N: 1})
	return err == nil
}

// repositoryFilter returns a filter that accepts the repositories whose names contain q.name, or match q.name
// if it is a pattern, and the scope of these names.
func (q searchQuery) repositoryFilter() (metadata.Scope, func(repo string) bool) {
	if pattern, err := oci.ParsePattern(q.name); err == nil && strings.Contains(q.name, "*") {
		return metadata.NewScope(q.name), func(repo string) bool { return pattern.Match(oci.Components(repo)) }
	}
	return metadata.Scope{}, func(repo string) bool { return strings.Contains(repo, q.name) }
}

// findReposWithDigestPrefix returns the visible repositories that have a manifest or a blob with the digest
// prefix, and whether the search has ended early. A malformed prefix matches nothing.
func (s *server) findReposWithDigestPrefix(
	r *http.Request, prefix string, isVisible func(repo string) bool,
) (found []web.Match, isCut bool, _ error) {
	repos, err := s.Catalog.Repositories(r.Context(), metadata.Page{N: maxSearchedRepositories}, isVisible)
	if err != nil {
		return nil, false, err
	}
	for _, repo := range repos.Items {
		if len(found) == rowsPerPage {
			return found, true, nil
		}
		if d, err := s.Catalog.ExpandDigestHere(repo, prefix); err == nil {
			found = append(found, web.Match{Repository: repo, Digest: d.String()})
		} else if isLinked, _ := s.Catalog.LinksPrefixHere(repo, prefix); isLinked {
			found = append(found, web.Match{Repository: repo})
		}
	}
	return found, repos.More, nil
}

// findReposWithTag returns those of the listed repositories that have tag.
func (s *server) findReposWithTag(repos []web.Listed, tag string) (found []web.Match) {
	for _, repo := range repos {
		if details, err := s.Catalog.TagHere(repo.Name, tag); err == nil && details.Digest != "" {
			found = append(found, web.Match{Repository: repo.Name, Tag: tag})
		}
	}
	return found
}

// expandShortDigest returns the full digest of the manifest in the request's repository whose digest starts
// with prefix. The client needs the permission to list, because the result reveals digests.
func (s *server) expandShortDigest(w http.ResponseWriter, r *http.Request, prefix string) (digest.Digest, error) {
	repo := mux.Vars(r)["name"]
	if err := s.Auth.Allow(requestStateFrom(r).principal, repo, auth.List); err != nil {
		return "", s.addAuthChallenge(w, r, err)
	}
	return s.Catalog.ExpandDigestHere(repo, prefix)
}

// withRedirectToNestedRepos redirects a request for an unknown repository NAME to a search for NAME/**, if
// the client may see any repository there. A denied request is redirected in the same way, because an access
// rule for team/* does not cover team itself.
func (s *server) withRedirectToNestedRepos(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		err := h(w, r)
		if !errors.Is(err, oci.ErrNameUnknown) && !errors.Is(err, oci.ErrDenied) {
			return err
		}
		isVisible, denied := s.Auth.Catalog(requestStateFrom(r).principal)
		if denied != nil {
			return err
		}
		prefix := mux.Vars(r)["name"] + "/"
		first := metadata.Page{N: 1, Scope: metadata.NewScope(prefix + "**")}
		below, _ := s.Catalog.Repositories(r.Context(), first, func(repo string) bool { return strings.HasPrefix(repo, prefix) && isVisible(repo) })
		if len(below.Items) == 0 {
			return err
		}
		return redirectSeeOther(w, "/images?"+url.Values{"q": {prefix + "**"}}.Encode())
	}
}
