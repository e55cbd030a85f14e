package mirror

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// The lookups in this file let pins follow an upstream. Unlike those for clients, they never fall
// back on what the mesh has, and they return oci.ErrDenied if the upstream refuses the mesh.

// listRepositories is the lookupRequest.List for the repositories that match the pattern in Repo.
const listRepositories = "repositories"

// PinnedTag is what the pins of all zones require of a tag's image.
type PinnedTag struct {
	IsPinned          bool
	NeedsAllPlatforms bool
	Platforms         []v1.Platform // required in addition to those that the mesh has
}

// pinnedTag reports whether and how tag is pinned. It uses Config.PinnedTag, or Config.Pinned if that is nil.
func (m *Mirror) pinnedTag(tag reference) (pinned PinnedTag, err error) {
	if m.PinnedTag != nil {
		return m.PinnedTag(tag.repo, tag.name)
	}
	pinned.IsPinned, err = m.Pinned(tag.repo, []string{tag.name})
	return pinned, err
}

// OnlineRepos returns a function that reports whether a repository is mirrored from the same upstream
// as the repository pattern. It returns nil if the pattern has no upstream, or an offline one. The
// function reads no metadata.
func (m *Mirror) OnlineRepos(pattern string) func(repo string) bool {
	set := m.upstreams.Current()
	u := set.Lookup(pattern)
	if u == nil || !u.IsOnline() {
		return nil
	}
	return func(repo string) bool { return set.Lookup(repo) == u }
}

// FetchManifest stores a manifest of the upstream in the mesh, and returns its digest. This replica
// has it afterwards. A tag that has moved may keep its old image until the new one is complete.
func (m *Mirror) FetchManifest(ctx context.Context, repo string, ref oci.Reference) (digest.Digest, error) {
	if ref.Tag == "" && m.hasManifest(repo, ref.Digest) {
		return ref.Digest, nil
	}
	if ref.Tag != "" && m.Immutable(repo, ref.Tag) {
		if stored, err := m.storedTagDigest(ctx, reference{repo, ref.Tag}); err != nil || stored != "" {
			return stored, err
		}
	}
	f, err := m.lookupForPin(ctx, lookupRequest{Repo: repo, Reference: ref.String()})
	if err != nil {
		return "", err
	}
	return f.Digest, m.Catalog.Sync(ctx)
}

// UpstreamTags lists the tags of repo at its upstream. The caller must not modify the result.
func (m *Mirror) UpstreamTags(ctx context.Context, repo string) ([]string, error) {
	f, err := m.lookupForPin(ctx, lookupRequest{Repo: repo, List: listTags})
	return f.Tags, err
}

// UpstreamReferrers lists the referrers of subject at the upstream. The caller must not modify the result.
func (m *Mirror) UpstreamReferrers(ctx context.Context, repo string, subject digest.Digest) ([]v1.Descriptor, error) {
	f, err := m.lookupForPin(ctx, lookupRequest{Repo: repo, Reference: subject.String(), List: listReferrers})
	return f.Referrers, err
}

// RepositoryList has the mesh's names of an upstream's repositories that match a pattern.
type RepositoryList struct {
	Names     []string
	Caveat    string // why Names may lack some; empty if the upstream has listed all
	IsPartial bool   // the upstream has said that its list is not complete
}

// UpstreamRepositories lists the upstream's repositories that match a pattern.
func (m *Mirror) UpstreamRepositories(ctx context.Context, pattern string) (RepositoryList, error) {
	u := m.upstreams.Current().Lookup(pattern)
	if u == nil {
		return RepositoryList{}, oci.ErrNameUnknown
	}
	f, err := m.askCoordinator(ctx, u, lookupRequest{Repo: pattern, List: listRepositories, Cause: CauseKeep})
	return RepositoryList{Names: f.Tags, Caveat: f.Warning, IsPartial: f.IsPartial}, err
}

// ClassifyPattern reports whether the repositories of a pattern come from an upstream that is online, and
// whether a sync has copied all of them, so that this mesh's catalog names them.
func (m *Mirror) ClassifyPattern(pattern string) (isMirrored, isSynced bool) {
	if _, err := oci.ParsePattern(pattern); err != nil || m.OnlineRepos(pattern) == nil {
		return false, false
	}
	return true, m.syncs.HasCopied(pattern)
}

// cachedOnlyReason explains that the upstream mesh u lists only a part of the repositories of a pattern.
func cachedOnlyReason(u *upstreamConfig) string {
	return u.Host + " is a mesh, and lists only those mirrored repositories that it has cached: add a sync for the pattern there, or name each repository"
}

func (m *Mirror) lookupForPin(ctx context.Context, q lookupRequest) (lookupResult, error) {
	u, name, err := m.upstreamFor(q.Repo)
	if err != nil {
		return lookupResult{}, err
	}
	q.Name = name
	q.Cause = CauseKeep
	q.applyRecheck(ctx)
	f, err := m.askCoordinator(ctx, u, q)
	switch {
	case err != nil && f.IsDenied:
		err = oci.ErrDenied.Because("%s", SummarizeError(err))
	case err == nil && f.Warning != "":
		err = oci.ErrUnavailable.Because("%s does not answer now", u.Host)
	case err == nil && f.IsUnset:
		err = newWaitingError(u)
	}
	return f, err
}

// listMatchingUpstreamRepos lists, as the coordinator, the upstream's repositories that match the pattern q.Repo.
// Their local names are returned in the result's Tags field.
func (m *Mirror) listMatchingUpstreamRepos(ctx context.Context, q lookupRequest) (f lookupResult, err error) {
	if !m.Outside {
		return f, upstreams.ErrNoEgress
	}
	set := m.upstreams.Current()
	u := set.Lookup(q.Repo)
	repos, err := oci.ParsePattern(q.Repo)
	if err != nil || u == nil || !u.IsOnline() {
		return f, oci.ErrUnavailable.Because("the coordinator knows no upstream for %s", q.Repo)
	}
	o, err := m.clientFor(u)
	if err != nil {
		return f, err
	}
	for name, err := range o.registry.Repositories(ctx) {
		switch repo := u.LocalName(name); {
		case errors.Is(err, oci.ErrNotFound), errors.Is(err, oci.ErrDenied):
			return lookupResult{}, cmp.Or(refusedLoginError(u, err),
				error(oci.ErrDenied.Because("%s does not list its repositories to this mesh: pin each repository by its name", u.Host)))
		case upstream.IsSilent(err):
			return lookupResult{Silent: m.Pause}, clientError(u, err)
		case err != nil:
			return lookupResult{}, clientError(u, err)
		case repos.Match(oci.Components(repo)) && set.Lookup(repo) == u && u.Allows(name):
			f.Tags = append(f.Tags, repo)
		}
	}
	isCachedOnly, isKnown, err := o.registry.ListsOnlyCached(ctx, u.RemoteName(q.Repo))
	if err != nil {
		return lookupResult{}, clientError(u, err)
	}
	// A mesh's mirrored names begin with a host, which has a dot, or an underscore before its port. A
	// pattern that begins with a wildcard names no host, and asks only for what that mesh has.
	first, _, _ := strings.Cut(u.RemoteName(q.Repo), "/")
	if isCachedOnly || (!isKnown && strings.ContainsAny(first, "._")) || (strings.Contains(first, "*") && o.registry.IsMesh(ctx)) {
		f.Warning = cachedOnlyReason(u)
		f.IsPartial = isCachedOnly
	}
	return f, nil
}

// admitPinnedPull is checkPullBudget for one lookup at a time, if the registry has a pull limit. Each lookup of a pin then
// sees what the last one has left.
func (o *upstreamClient) admitPinnedPull(ctx context.Context, q lookupRequest) (release func(), err error) {
	release = func() {}
	if q.mayPullForPin() && !o.registry.Budget().Told.IsZero() {
		if release, err = o.moves.slots.acquirePinnedPull(ctx); err != nil {
			return nil, oci.ErrUnavailable.Wrap(err)
		}
	}
	if err := o.checkPullBudget(ctx, q); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// mayPullForPin reports whether q may download a manifest for a pin.
func (q lookupRequest) mayPullForPin() bool {
	kind := q.kind()
	return q.Cause == CauseKeep && (kind == kindTag || kind == kindManifest) && q.Have == ""
}

// checkPullBudget returns an error if q would download a manifest for a pin from the part of the
// registry's pull limit that is reserved for clients.
func (o *upstreamClient) checkPullBudget(ctx context.Context, q lookupRequest) error {
	if !q.mayPullForPin() || !o.isPullBudgetReserved() {
		return nil
	}
	if isTag := !strings.Contains(q.Reference, ":"); isTag { // a stored tag costs only a HEAD, unless it has moved
		if stored, err := o.m.storedTagDigest(ctx, reference{q.Repo, q.Reference}); err != nil || stored != "" {
			return err
		}
	}
	return oci.ErrUnavailable.Because("%s allows few more pulls: the last tenth is reserved for clients", o.u.Host)
}
