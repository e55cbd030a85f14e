package api

import (
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// repository returns the repository that r means by the name in its path. Every
// request that names one is resolved here, before it is asked who may use it.
//
// A client that takes this registry for a mirror names the registry that it means
// in the query: distribution-spec, "Registry Proxying". The same name in another
// registry is another repository, which is here where that one is an upstream.
func (s *server) repository(w http.ResponseWriter, r *http.Request, name string) (string, error) {
	if err := oci.CheckName(name); err != nil {
		return "", err
	}
	registry := ""
	if r.URL.RawQuery != "" {
		registry = r.URL.Query().Get("ns")
	}
	repo, mirrored := s.Mirror.Resolve(registry, name)
	if !mirrored {
		repo = name
	}
	if registry == "" {
		return repo, nil
	}
	// An upstream may have all names, so who is meant by this registry's own comes first.
	switch err := s.isSelf(r, registry); {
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
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		w.Header().Set("OCI-Namespace", registry)
	}
	return repo, nil
}

// isSelf returns nil where a client that calls this node by r's Host means the
// same registry by host: the node, the configured public URL, or another member.
// containerd asks one node in the name of another when it has a list of them.
func (s *server) isSelf(r *http.Request, host string) error {
	scheme, public, _ := strings.Cut(s.Auth.PublicURL(), "://")
	origin, _ := s.Auth.Origin(r)
	spoken, _, _ := strings.Cut(origin, "://")
	if auth.SameHost(spoken, host, r.Host) || auth.SameHost(scheme, host, public) {
		return nil
	}
	members := s.Catalog.Members()
	if len(members) == 0 {
		return oci.ErrUnavailable.Because("this node does not know the members of the mesh yet")
	}
	if slices.ContainsFunc(members, func(m metadata.Member) bool { return calls(m, host, r.Host) }) {
		return nil
	}
	return oci.ErrNameUnknown.Because("this registry does not mirror %.255q; if that is its own name, set it with --public-url", host)
}

// calls reports whether host is what clients call the member that call another
// one called: by its name, in the same domain, or by its address, at the same port.
func calls(m metadata.Member, host, called string) bool {
	one, other := url.URL{Host: host}, url.URL{Host: called}
	if one.Port() != other.Port() {
		return false
	}
	address, _, _ := net.SplitHostPort(m.Address)
	if strings.EqualFold(one.Hostname(), m.Name) || strings.EqualFold(one.Hostname(), address) {
		return true
	}
	label, domain, _ := strings.Cut(one.Hostname(), ".")
	name, _, _ := strings.Cut(m.Name, ".")
	_, same, _ := strings.Cut(other.Hostname(), ".")
	return strings.EqualFold(label, name) && strings.EqualFold(domain, same)
}
