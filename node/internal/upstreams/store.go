package upstreams

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const maxUpstreams = 100

// Catalog lists the repositories of the mesh.
type Catalog interface {
	Repositories(ctx context.Context, p metadata.Page, include func(repo string) bool) (metadata.List[string], error)
}

// SiteList describes a site's own list, without what bundles for patterns have brought. Its results change only with
// Config.Settings.
type SiteList interface {
	// FollowedRepositories returns the repositories of the list, as a set that must not be modified.
	FollowedRepositories() map[string]bool
	// CentreNames returns a new slice of the centre's hosts, and whether the list came in a bundle.
	CentreNames() (names []string, isFromBundle bool)
}

// Config holds the dependencies of a Store. AnonymousPatterns and Advise are optional.
type Config struct {
	Settings settings.Store
	Catalog  Catalog
	// Seal and Unseal encrypt and decrypt passwords with the mesh's secret; see trust.Trust.
	Seal   func(use, text string) ([]byte, error)
	Unseal func(use string, sealed []byte) (text string, isCurrentKey bool, err error)
	// AnonymousPatterns returns the patterns of the repositories that anonymous clients may pull.
	AnonymousPatterns func() []string
	// IsOpenIn is optional. It reports whether the settings in from let every client pull everything.
	IsOpenIn func(from settings.Reader) (bool, error)
	// IsFromCentre is optional. It reports whether a site list has filled a repository, as from a bundle
	// before the enrolment. Such a repository is not the mesh's own.
	IsFromCentre func(repo string) bool
	SiteList     SiteList // optional
	// Advise adds warnings to a plan that adds or changes an upstream, whose repositories are in folder.
	// It runs after all changes are staged, so it sees the accounts and the access policy of the same document.
	Advise func(p *settings.Plan, u admin.Upstream, folder string) error
	// CheckLevel is optional; see metadata.Catalog.CheckLevel.
	CheckLevel func(level uint32, feature string) error
	Log        *slog.Logger
}

// Store reads and changes the upstreams. It implements settings.Kind.
type Store struct {
	cfg   Config
	table settings.Table[record] // by folder
	cache settings.Cache[Set]
}

// New returns a Store.
func New(cfg Config) *Store {
	return &Store{cfg: cfg, table: newTable(cfg.Log)}
}

func newTable(log *slog.Logger) settings.Table[record] {
	return settings.Table[record]{Prefix: "upstream/", Noun: "upstreams", Max: maxUpstreams, Log: log}
}

// Load returns the upstreams in this node's replica. It may read the metadata, so it must not be
// called from a callback that holds the metadata's lock.
func (s *Store) Load() (Set, error) {
	return s.cache.Get(s.cfg.Settings.Version, func() (Set, error) {
		set, err := s.LoadFrom(s.cfg.Settings)
		if s.cfg.SiteList != nil {
			set.followed = s.cfg.SiteList.FollowedRepositories()
			set.centreNames = set.selectCentreNames(s.cfg.SiteList.CentreNames())
		}
		return set, err
	})
}

// Current is Load, but returns the last known upstreams if the settings cannot be read.
func (s *Store) Current() Set {
	if set, err := s.Load(); err == nil {
		return set
	}
	return s.cache.Last()
}

// Registries returns what clients need to know of the upstreams that were not removed, sorted by host.
func (s *Store) Registries() (all []admin.Registry, err error) {
	set, err := s.Load()
	for _, u := range set.byFolder {
		if u.Removed {
			continue
		}
		host := u.Spec().Host
		if u.TakenOver {
			host = u.Host
		}
		all = append(all, admin.Registry{Host: host, TakenOver: u.TakenOver, NeedsLogin: s.needsLogin(u)})
	}
	slices.SortFunc(all, func(a, b admin.Registry) int { return strings.Compare(a.Host, b.Host) })
	return all, err
}

// LoadFrom returns the upstreams that a reader has, such as a plan with its staged changes.
func (s *Store) LoadFrom(from settings.Reader) (Set, error) { return loadSet(s.table, from) }

func loadSet(table settings.Table[record], from settings.Reader) (Set, error) {
	all, err := settings.Compile(table, from, compileUpstream)
	set := Set{byFolder: map[string]*Upstream{}, takenOver: map[string]*Upstream{}}
	for _, u := range all {
		set.byFolder[u.Folder] = u
		if u.TakenOver { // "*" sorts first, so a named upstream with the same host wins
			set.takenOver[FolderOf(u.Host)] = u
		}
	}
	return set, err
}

// List implements settings.Kind. It leaves out removed upstreams and default values.
func (s *Store) List(p *settings.Plan) (specs []admin.Upstream, err error) {
	set, err := s.LoadFrom(p)
	for _, u := range set.byFolder {
		if u.Removed {
			continue
		}
		spec := u.Spec()
		spec.CA, spec.ClientCert = strings.TrimSpace(spec.CA), strings.TrimSpace(spec.ClientCert)
		if spec.CheckAfter == defaultCheckAfter {
			spec.CheckAfter = 0
		}
		specs = append(specs, spec)
	}
	return specs, err
}

// Normalize implements settings.Kind.
func (s *Store) Normalize(p *settings.Plan, u admin.Upstream) (admin.Upstream, error) {
	u, err := Normalize(u)
	if err != nil {
		return u, err
	}
	set, err := s.LoadFrom(p)
	old := set.byFolder[FolderOf(u.Host)]
	resolve := newFilterResolver(FolderOf(u.Host))
	prefix := (&Upstream{Folder: FolderOf(u.Host)}).LocalName("")
	u.Allow = resolve.ResolveFolderRule(p, prefix, u.Allow, old != nil && slices.Equal(old.Allow, u.Allow))
	u.Deny = resolve.ResolveFolderRule(p, prefix, u.Deny, old != nil && slices.Equal(old.Deny, u.Deny))
	if u.Password != "" || u.ClientKey != "" {
		u = s.omitUnchangedSecrets(u, old)
	}
	return u, err
}

// Describe implements settings.Kind.
func (s *Store) Describe(u admin.Upstream) (id, line string) { return u.Host, u.Describe() }

// Put implements settings.Kind. It returns ErrConflict if a new upstream would take over
// repositories of the mesh's own.
func (s *Store) Put(ctx context.Context, p *settings.Plan, spec admin.Upstream) error {
	set, err := s.LoadFrom(p)
	if err != nil {
		return err
	}
	folder := FolderOf(spec.Host)
	old := set.byFolder[folder]
	if spec.TakenOver || (old != nil && old.TakenOver) {
		return s.putTakenOver(ctx, p, set, spec)
	}
	if old == nil && folder != Wildcard {
		if repo, err := s.findRepositoryIn(ctx, folder, set, s.cfg.IsFromCentre); err != nil {
			return err
		} else if repo != "" {
			return oci.ErrConflict.Because("the mesh has repositories of its own under %s/, such as %s", folder, repo)
		}
	}
	if old != nil && !old.IsOnline() && !spec.Offline { // a removed upstream may have been offline before
		p.Warnf("%s is online again: its tags replace any that were pushed here while it was offline, and a sync with --prune removes those that it lacks; to stop that, run flotilla upstream offline %s", spec.Host, QuoteHost(spec))
	}
	if old != nil {
		warnOfWiderAccess(p, old, spec)
	}
	if err := s.checkMinAge(p, old, spec); err != nil {
		return err
	}
	next := record{Upstream: spec}
	next.Password = ""
	next.ClientKey = ""
	if next.SealedKey, err = s.sealClientKey(p, spec, old); err != nil {
		return err
	}
	warnOfURLPath(p, spec)
	if next.Sealed, err = s.sealPassword(p, spec, old); err != nil {
		return err
	}
	if folder == Wildcard {
		err = s.putWildcard(ctx, p, set, next)
	} else {
		err = s.table.Put(p, folder, next)
	}
	if err != nil {
		return err
	}

	p.AfterStaging(func() error { return p.RefuseNewUnsafe(s.FindUnsafe) })
	if s.cfg.Advise != nil {
		p.AfterStaging(func() error { return s.cfg.Advise(p, spec, folder) })
	}
	return nil
}

// Delete implements settings.Kind; it uses only the Host. While images of the upstream remain, a
// record marked Removed stays, so that they are served and clients cannot push over them.
func (s *Store) Delete(ctx context.Context, p *settings.Plan, spec admin.Upstream) error {
	set, err := s.LoadFrom(p)
	if err != nil {
		return err
	}
	folder := FolderOf(spec.Host)
	if u := set.byFolder[folder]; u != nil && u.Adopted {
		return s.deleteTakenOver(p, u)
	}
	if folder == Wildcard {
		return s.deleteWildcard(ctx, p, set)
	}
	u := set.byFolder[folder]
	if u == nil {
		return oci.ErrNotFound.Because("%.80q is not mirrored", spec.Host)
	}
	repo, err := s.findRepositoryIn(ctx, folder, set, nil)
	if err != nil {
		return err
	}
	if repo == "" {
		return s.table.Delete(p, folder)
	}
	p.Warnf("images of %s that are cached stay, and are served; delete them, and remove it again, to use the names under %s/ for others", u.Host, folder)
	return s.table.Put(p, folder, record{Upstream: admin.Upstream{Host: u.Host, Allow: u.Allow, Deny: u.Deny}, Removed: true})
}

// findRepositoryIn returns a repository under folder that the wildcard upstream does not serve,
// or "" if there is none. isIgnored may be nil, and is called without the metadata's lock.
func (s *Store) findRepositoryIn(ctx context.Context, folder string, set Set, isIgnored func(repo string) bool) (string, error) {
	for page := (metadata.Page{N: 100}); ; {
		page.Scope = metadata.NewScope(folder + "/*")
		list, err := s.cfg.Catalog.Repositories(ctx, page, func(repo string) bool {
			return strings.HasPrefix(repo, folder+"/") && !set.byFolder[Wildcard].covers(repo)
		})
		if err != nil || len(list.Items) == 0 {
			return "", err
		}
		for _, repo := range list.Items {
			if isIgnored == nil || !isIgnored(repo) {
				return repo, nil
			}
		}
		if !list.More {
			return "", nil
		}
		page.Last = list.Items[len(list.Items)-1]
	}
}
