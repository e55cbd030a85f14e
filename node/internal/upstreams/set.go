package upstreams

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var (
	// ErrNoNodeReachable means that no node that may contact the upstream could be reached.
	ErrNoNodeReachable = oci.ErrUnavailable.Because("no node of the mesh that may contact the upstream can be reached")
	// ErrNoEgress means that a node may not contact upstreams (--outside=false). It is skipped.
	ErrNoEgress = errors.New("the node may not contact external registries (--outside=false)")
	// ErrChanged ends work that began under other settings of its upstream.
	ErrChanged = errors.New("the settings of the upstream have changed")
)

// dockerHub is the host that image references use for Docker Hub.
const dockerHub = "docker.io"

// dockerHubAliases are other hosts by which clients refer to Docker Hub.
var dockerHubAliases = []string{"index.docker.io", "registry-1.docker.io", "registry.hub.docker.com"}

// defaultCheckAfter is how long a resolved tag is cached unless the upstream sets CheckAfter.
const defaultCheckAfter = time.Minute

// maxCacheCopies is the limit of CacheCopies. An image that needs more should be synced or pinned.
const maxCacheCopies = 3

// record is the stored form of an upstream. Its Password and ClientKey are always empty.
type record struct {
	admin.Upstream
	Sealed  []byte `json:"sealed,omitempty"`  // the encrypted password
	Removed bool   `json:"removed,omitempty"` // mirroring has stopped, and stored images are still served
	Pending bool   `json:"pending,omitempty"` // the first of the two commits of a new wildcard upstream
	Adopted bool   `json:"adopted,omitempty"` // the take-over is finished: its repositories are the mesh's own
	exceptions

	SealedKey []byte `json:"sealedKey,omitempty"` // the encrypted key of the client certificate
}

// Upstream is a mirrored registry. Its Host is always a real host, also for the wildcard upstream.
// Values are shared and must not be modified.
type Upstream struct {
	record
	Folder   string // first component of its repositories in the mesh, or Wildcard
	Revision uint64 // changes whenever its settings do

	allow, deny []oci.Pattern
}

func compileUpstream(row settings.Row[record]) (u *Upstream, err error) {
	u = &Upstream{record: row.Value, Folder: row.ID, Revision: row.Revision}
	u.CheckAfter = cmp.Or(u.CheckAfter, defaultCheckAfter)
	if u.Folder == Wildcard {
		u.Host = wildcardHost(u.URL)
	}
	u.allow, u.deny, err = parseFilters(u.Upstream)
	return u, err
}

// HasAccount reports whether the mesh logs in at the upstream.
func (u *Upstream) HasAccount() bool { return u.Username != "" || u.Helper != "" }

// IsOnline reports whether the mesh may contact the registry.
func (u *Upstream) IsOnline() bool { return !u.Offline && !u.Removed }

// IsCentre reports whether u is the centre of this site.
func (u *Upstream) IsCentre() bool {
	siteUsername, _ := sitelist.Credentials("", "")
	return u.Folder == Wildcard && u.Username == siteUsername
}

// Allows reports whether the allow and deny patterns admit a repository, by its name at the upstream.
func (u *Upstream) Allows(name string) bool {
	parts := oci.Components(name)
	matches := func(p oci.Pattern) bool { return p.Match(parts) }
	return (len(u.allow) == 0 || slices.ContainsFunc(u.allow, matches)) && !slices.ContainsFunc(u.deny, matches)
}

// LocalName returns the mesh's name for a repository of the upstream.
func (u *Upstream) LocalName(name string) string {
	if u.Folder == Wildcard {
		return name
	}
	return u.Folder + "/" + name
}

// RemoteName returns the upstream's name for one of its repositories in the mesh.
func (u *Upstream) RemoteName(repo string) string { return strings.TrimPrefix(repo, u.LocalName("")) }

// Spec returns the settings as the operator gave them, without the password.
func (u *Upstream) Spec() admin.Upstream {
	spec := u.Upstream
	if u.Folder == Wildcard {
		spec.Host = Wildcard
	}
	return spec
}

// FolderOf returns the first component of the repositories that mirror a host. A repository name
// cannot contain the colon of a port.
func FolderOf(host string) string {
	host = strings.ToLower(host)
	if slices.Contains(dockerHubAliases, host) {
		return dockerHub
	}
	return oci.EscapeHost(host)
}

// Set is an immutable snapshot of all upstreams, including removed ones whose images remain.
type Set struct {
	byFolder    map[string]*Upstream
	takenOver   map[string]*Upstream // by the folder of the real host, also for the wildcard upstream
	followed    map[string]bool      // see SiteList; only Store.Load sets it
	centreNames []string             // see CentreNames; only Store.Load sets it
}

// All returns the upstreams in no particular order.
func (s Set) All() []*Upstream { return slices.Collect(maps.Values(s.byFolder)) }

// ByFolder returns the upstream with that Folder, or nil.
func (s Set) ByFolder(folder string) *Upstream { return s.byFolder[folder] }

// Lookup returns the upstream of a repository of the mesh, or nil if it is not mirrored.
func (s Set) Lookup(repo string) *Upstream {
	folder, _, hasFolder := strings.Cut(repo, "/")
	named, wildcard := s.byFolder[folder], s.byFolder[Wildcard]
	switch isCovered := wildcard.covers(repo); {
	case hasFolder && named != nil && named.Adopted:
		return nil
	case s.IsFollowed(repo):
		return wildcard
	case hasFolder && named != nil && !(named.Removed && isCovered):
		return named
	case isCovered:
		return wildcard
	}
	return nil
}

// IsFollowed reports whether repo belongs to this site's centre because the site's list names it. That prevails
// over another upstream, and over a repository that the mesh had before. It does not prevail over the patterns of
// the wildcard upstream, over a take-over, or where keepsOwn holds.
func (s Set) IsFollowed(repo string) bool {
	if !s.followed[repo] {
		return false
	}
	folder, _, _ := strings.Cut(repo, "/")
	named, wildcard := s.byFolder[folder], s.byFolder[Wildcard]
	return wildcard != nil && wildcard.IsCentre() && wildcard.Allows(repo) && !wildcard.keepsOwn(repo) && (named == nil || !named.TakenOver)
}

// CentreNames returns the hosts whose images this site serves without a prefix. The result must not be modified.
func (s Set) CentreNames() []string { return s.centreNames }

// selectCentreNames returns the names that are not the prefix of an upstream or of a listed repository. It returns
// none for a mesh that has stopped following its centre.
func (s Set) selectCentreNames(names []string, isFromBundle bool) []string {
	if wildcard := s.byFolder[Wildcard]; !isFromBundle && (wildcard == nil || !wildcard.IsCentre()) {
		return nil
	}
	isListed := map[string]bool{}
	for repo := range s.followed {
		folder, _, _ := strings.Cut(repo, "/")
		isListed[folder] = true
	}
	return slices.DeleteFunc(names, func(name string) bool { return s.byFolder[FolderOf(name)] != nil || isListed[FolderOf(name)] })
}

// Locate returns the upstream of a mirrored repository and the repository's name there. The error
// is ErrNameUnknown if it is not mirrored, and ErrDenied if the upstream's patterns exclude it.
func (s Set) Locate(repo string) (u *Upstream, name string, err error) {
	u = s.Lookup(repo)
	if u == nil {
		return nil, "", oci.ErrNameUnknown
	}
	name = u.RemoteName(repo)
	if !u.TakenOver && !u.Allows(name) {
		return nil, "", oci.ErrDenied.Because("the settings of the upstream %s do not let it mirror %s", u.Host, name)
	}
	return u, name, nil
}

// Resolve returns the mesh's name for a repository as a client names it, and whether it is
// mirrored. Clients send the host in the ns parameter, at the start of the name, or in both.
func (s Set) Resolve(host, name string) (repo string, isMirrored bool) {
	first, rest, hasFolder := strings.Cut(name, "/")
	folder := FolderOf(first)
	switch {
	case host == "" && (!hasFolder || (folder == first && folder != dockerHub && s.byFolder[Wildcard] == nil)):
		// The name needs no rewriting. Every registry request gets here several times.
		return name, s.Lookup(name) != nil
	case host != "" && (!hasFolder || folder != FolderOf(host)):
		folder = FolderOf(host)
		rest = name
	}
	repo = folder + "/" + rest
	if folder == dockerHub && !strings.Contains(rest, "/") {
		repo = folder + "/library/" + rest
	}
	u := s.Lookup(repo)
	isThisHost := func(name string) bool { return FolderOf(name) == folder }
	if u != nil && u.Folder == Wildcard && (folder == FolderOf(u.Host) || slices.ContainsFunc(s.centreNames, isThisHost)) {
		return s.Resolve("", rest) // the wildcard upstream's own repositories have no host prefix
	}
	return repo, u != nil
}

// CheckPush returns ErrDenied if clients may not push to a repository because it is mirrored.
// Every blob that a manifest of a mirrored repository names is readable there. So even an offline
// upstream takes no pushes if the mesh accepts manifests whose blobs the client has not sent.
func (s Set) CheckPush(repo string, allowsSparse func() bool) error {
	u := s.Lookup(repo)
	switch {
	case u == nil:
		return nil
	case u.Offline && !u.Pending && !allowsSparse():
		return nil
	case u.Folder == Wildcard:
		return oci.ErrDenied.Because("%s is mirrored from %s: push it there, or to a name that the upstream '*' leaves out; a site that is cut off accepts it after flotilla upstream offline '*'", repo, u.Host)
	case u.Offline:
		return oci.ErrDenied.Because("%s is mirrored, and this mesh allows sparse images: push to a name of your own", u.Host)
	}
	return oci.ErrDenied.Because("%s is mirrored: push to a name of your own", u.Host)
}
