package api

import (
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// resolveRepository maps the name in r's path to a local repository. Every request with a repository
// name is resolved here before access is checked.
//
// A client that uses this registry as a mirror names the original registry in the ns parameter; see
// distribution-spec, "Registry Proxying". The same name in another registry is a different
// repository, and exists here only if that registry is an upstream, or was taken over.
func (s *server) resolveRepository(w http.ResponseWriter, r *http.Request, name string) (string, error) {
	if err := oci.CheckName(name); err != nil {
		return "", err
	}
	registry := namespaceParam(r)
	if repo, ok := s.resolveTakenOver(r, name); ok {
		setNamespaceHeader(w, r, registry)
		return repo, oci.CheckName(repo) // the host may make it too long
	}
	repo, mirrored := s.Mirror.Resolve(registry, name)
	if !mirrored {
		repo = name
	}
	if registry == "" {
		return repo, nil
	}
	// Check for this registry's own host first, because the wildcard upstream matches every host.
	switch err := s.checkHostIsSelf(r, registry); {
	case err == nil:
		repo = name
		if own, ok := s.Mirror.Resolve("", name); ok {
			repo = own
		}
	case !mirrored:
		return "", err
	case oci.CheckName(repo) != nil: // the wildcard upstream accepts any text as a host
		return "", oci.ErrNameInvalid.Because("ns=%.255q does not form a valid repository name with %s", registry, name)
	}
	setNamespaceHeader(w, r, registry)
	return repo, nil
}

// newScopeResolver returns the resolver for the token request r. It passes each name to resolveRepository as the
// client's pull will, so that the token covers the repository for which access is then checked.
func (s *server) newScopeResolver(w http.ResponseWriter, r *http.Request) auth.ScopeResolver {
	return func(service, name string) string {
		pull := *r
		pull.URL = &url.URL{Path: "/v2/"}
		if _, isTakenOver := s.Mirror.TakenOverName(service, ""); isTakenOver {
			pull.Host = service
		} else if s.takenOverHost(&pull) == "" && s.isHostPrefix(service) {
			name = service + "/" + strings.TrimPrefix(name, service+"/")
		}
		repo, err := s.resolveRepository(w, &pull, name)
		if err != nil {
			return ""
		}
		return repo
	}
}

// isHostPrefix reports whether /HOST/v2/ is a path of the registry API. host has its port as _PORT.
func (s *server) isHostPrefix(host string) bool {
	looksLikeHost := host == "localhost" || strings.ContainsAny(host, "._") // needed because the wildcard upstream matches any name
	if !looksLikeHost || strings.ContainsAny(host, "/:") {
		return false
	}
	_, isTakenOver := s.Mirror.TakenOverName("", host+"/any")
	return isTakenOver || s.isMirrored(host+"/any")
}

// setNamespaceHeader confirms the ns parameter of a read, if it has one.
func setNamespaceHeader(w http.ResponseWriter, r *http.Request, registry string) {
	if registry != "" && (r.Method == http.MethodGet || r.Method == http.MethodHead) {
		w.Header().Set("OCI-Namespace", registry)
	}
}

// checkHostIsSelf returns nil if host refers to this registry: its registry name, a name of its centre, the Host
// of the request, the configured public URL, or another member. containerd, given a list of nodes, may send
// one node's name to another.
func (s *server) checkHostIsSelf(r *http.Request, host string) error {
	if s.isRegistryName(host) || s.isCentreName(host) {
		return nil
	}
	scheme, public, _ := strings.Cut(s.Auth.PublicURL(), "://")
	origin, _ := s.Auth.Origin(r)
	clientScheme, _, _ := strings.Cut(origin, "://")
	if auth.SameHost(clientScheme, host, r.Host) || auth.SameHost(scheme, host, public) || areLoopbackNames(host, r.Host) {
		return nil
	}
	members := s.Catalog.Members()
	if len(members) == 0 {
		return oci.ErrUnavailable.Because("this node does not know the members of the mesh yet")
	}
	if slices.ContainsFunc(members, func(m metadata.Member) bool { return isHostOfMember(m, host, r.Host) }) {
		return nil
	}
	return oci.ErrNameUnknown.Because("this registry does not mirror %.255q; if that is its own name, set it with --public-url or --registry-name", host)
}

// areLoopbackNames reports whether a and b name the same port of this machine, as localhost:5000 and 127.0.0.1:5000 do.
func areLoopbackNames(a, b string) bool {
	first := url.URL{Host: strings.ToLower(a)}
	second := url.URL{Host: strings.ToLower(b)}
	return oci.IsLoopbackHost(first.Hostname()) && oci.IsLoopbackHost(second.Hostname()) && first.Port() == second.Port()
}

func (s *server) isRegistryName(host string) bool {
	return s.RegistryName != "" && strings.EqualFold(host, s.RegistryName)
}

func (s *server) isCentreName(host string) bool {
	return slices.ContainsFunc(s.Mirror.CentreNames(), func(name string) bool { return auth.SameHost("https", host, name) })
}

// nameForRuntimes returns the host by which container runtimes pull the mesh's own repositories, or "". A site with
// only bundles stands in for its centre. An enrolled site mirrors all hosts, so runtimes can fall back to the centre.
func (s *server) nameForRuntimes() string {
	if s.RegistryName == "" {
		hasCentre, _ := s.Mirror.HasCentre()
		if names := s.Mirror.CentreNames(); !hasCentre && len(names) > 0 {
			return names[0]
		}
	}
	return s.RegistryName
}

// isHostOfMember reports whether host refers to the member m, for a client that reached this node as
// requestHost. The ports must be equal. The host name must be the member's address or name, and the
// name may be qualified with the domain of requestHost.
func isHostOfMember(m metadata.Member, host, requestHost string) bool {
	candidate := url.URL{Host: host}
	requested := url.URL{Host: requestHost}
	if candidate.Port() != requested.Port() {
		return false
	}
	address, _, _ := net.SplitHostPort(m.Address)
	if strings.EqualFold(candidate.Hostname(), m.Name) || strings.EqualFold(candidate.Hostname(), address) {
		return true
	}
	label, domain, _ := strings.Cut(candidate.Hostname(), ".")
	name, _, _ := strings.Cut(m.Name, ".")
	_, requestDomain, _ := strings.Cut(requested.Hostname(), ".")
	return strings.EqualFold(label, name) && strings.EqualFold(domain, requestDomain)
}

// isMirrored reports whether an upstream serves repo, which must already be resolved.
func (s *server) isMirrored(repo string) bool {
	_, ok := s.Mirror.Resolve("", repo)
	return ok
}

// withHostPrefixRewrite serves /HOST/v2/... as /v2/HOST/... if HOST is an upstream. Some clients put
// the path of a mirror's URL before /v2.
func (s *server) withHostPrefixRewrite(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if u, host := s.moveHostIntoRepoName(r.URL); u != nil {
			r = r.WithContext(auth.WithService(r.Context(), host))
			r.URL = u
		}
		h.ServeHTTP(w, r)
	})
}

// moveHostIntoRepoName converts /HOST/v2/... to /v2/HOST/..., and returns nil for any other URL.
func (s *server) moveHostIntoRepoName(u *url.URL) (_ *url.URL, host string) {
	if strings.HasPrefix(u.Path, "/v2/") {
		return nil, ""
	}
	host, rest, found := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/v2")
	host = oci.EscapeHost(host)
	if !found || (rest != "" && rest[0] != '/') || !s.isHostPrefix(host) {
		return nil, ""
	}
	moved := *u
	if name := strings.TrimPrefix(rest, "/"); name != "" && name[0] != '_' { // paths such as _catalog are not repositories
		rest = "/" + host + rest
	}
	moved.Path = "/v2" + rest
	moved.RawPath = ""
	if !hasOnlyAllowedEscapes(u, true, false) {
		moved.RawPath = u.EscapedPath() // keep the escapes, so that dispatch refuses the path
	}
	return &moved, host
}

// checkSenderIsOtherMesh refuses a request that this mesh has sent to an upstream, whose address leads back here. Any
// answer would be taken for the upstream's: a 404 for a deletion, and the mesh's own repositories for images to copy.
func (s *server) checkSenderIsOtherMesh(w http.ResponseWriter, r *http.Request) error {
	passed := oci.Passed(r.Context())
	if len(passed) == 0 || passed[len(passed)-1] != s.Catalog.Cluster().ID {
		return nil
	}

	w.Header().Set(oci.OwnMeshHeader, "true")
	return oci.ErrConflict.Because("the request came from this mesh itself: the address of one of its upstreams leads back to it")
}
