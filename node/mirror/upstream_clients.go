package mirror

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// clientPool holds a client for each upstream that this node has contacted.
type clientPool struct {
	mu       sync.Mutex
	byFolder map[string]*upstreamClient
}

// clientFor returns the client for u. If the upstream's settings have changed, it replaces the
// client, and with it all cached results and back-off.
func (m *Mirror) clientFor(u *upstreamConfig) (*upstreamClient, error) {
	m.clients.mu.Lock()
	defer m.clients.mu.Unlock()
	old := m.clients.byFolder[u.Folder]
	if old != nil && old.u.Revision == u.Revision {
		return old, nil
	}
	o, err := m.newClient(u, ListLimits{})
	if err != nil {
		return nil, err
	}
	o.silence.ping = pingOnNewConnection(o.anonymousConfig)
	if old != nil {
		old.close()
	}
	if m.clients.byFolder == nil {
		m.clients.byFolder = map[string]*upstreamClient{}
	}
	m.clients.byFolder[u.Folder] = o
	return o, nil
}

// newClient returns a client for u. list is zero unless the client is a ListCopier's.
func (m *Mirror) newClient(u *upstreamConfig, list ListLimits) (o *upstreamClient, err error) {
	o = &upstreamClient{m: m, u: u, limits: m.copyLimits.limitsFor(u.Folder)}
	o.lists.MaxEntries = maxCachedLists
	cfg := upstream.Config{Host: u.Host, URL: u.URL, Prefix: u.Prefix, CA: []byte(u.CA), Version: m.Version, Network: m.Network}
	cfg.ReceiveWindow, cfg.Borrowed, cfg.IsCurrentMesh = receiveWindowFor(list.Rate), list.Borrowed, u.IsCentre()
	cfg.Queue = &o.limits.queue
	cfg.Meter = m.centre.choose(u, list)
	key, err := m.upstreams.ClientKey(u)
	if err != nil {
		return nil, err
	}
	cfg.ClientCert, cfg.ClientKey = []byte(u.ClientCert), []byte(key)
	cfg.UsesOwnTokenEndpoint = u.IsCentre()
	cfg.Sender = m.Catalog.Cluster().ID
	if u.URL != "" { // an upstream with a URL may be another mesh
		cfg.Mesh = cfg.Sender
	}
	o.anonymousConfig = cfg
	if u.HasAccount() {
		if o.anonymous, err = upstream.New(cfg); err != nil {
			return nil, err
		}
	}
	cfg.Tokens = coordinatorTokens{o}
	cfg.Anonymous = o.anonymous
	cfg.Username = u.Username
	if cfg.Password, err = m.upstreams.Password(u); err != nil {
		return nil, err
	}
	if o.storage, err = upstream.New(cfg); err != nil {
		return nil, err
	}
	cfg.Tokens, cfg.Helper, cfg.SendsPasswordFirst = nil, u.Helper, u.IsCentre()
	if o.registry, err = upstream.New(cfg); err != nil {
		return nil, err
	}
	return o, nil
}

// isCurrentFor reports whether repo is still mirrored with the settings for which o was made.
func (o *upstreamClient) isCurrentFor(repo string) bool {
	u := o.m.upstreams.Current().Lookup(repo)
	return u != nil && u.Revision == o.u.Revision
}

// close closes the idle connections. o stays usable.
func (o *upstreamClient) close() {
	o.registry.Close()
	o.storage.Close()
	if o.anonymous != nil {
		o.anonymous.Close()
	}
}

// current returns the client for u's present settings, or nil if this node has not used them.
func (s *clientPool) current(u *upstreamConfig) *upstreamClient {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.byFolder[u.Folder]; o != nil && o.u.Revision == u.Revision {
		return o
	}
	return nil
}

func (s *clientPool) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.byFolder {
		o.close()
	}
}

// errNoToken marks a refusal that the coordinator received. Only the coordinator knows whether the
// upstream refused the account, so only it reports that.
var errNoToken = errors.New("the coordinator got no token")

// coordinatorTokens gets the tokens for an upstream from its coordinator.
type coordinatorTokens struct{ o *upstreamClient }

// Token implements upstream.Tokens.
func (t coordinatorTokens) Token(ctx context.Context, repository, refused string) (upstream.Token, error) {
	f, err := t.o.m.askCoordinator(ctx, t.o.u, lookupRequest{Repo: t.o.u.LocalName(repository), Token: true, Refused: refused})
	if errors.Is(err, oci.ErrDenied) {
		err = fmt.Errorf("%w: %w", errNoToken, err)
	}
	if err != nil {
		return upstream.Token{}, err
	}
	t.o.storage.Heed(f.Budget)
	return f.Granted, nil
}

// grantToken answers a fetcher's request for a token, at the coordinator.
func (o *upstreamClient) grantToken(ctx context.Context, q lookupRequest) (f lookupResult, err error) {
	if err := o.silence.checkAnswering(); err != nil {
		return f, err
	}
	if f.Granted, err = o.registry.Token(ctx, q.Name, q.Refused); err != nil {
		o.recordResult(err)
	}
	if upstream.IsAccountFailure(err) && !errors.Is(err, oci.ErrDenied) { // only the kind of error reaches the fetcher, which must go on anonymously
		err = oci.ErrDenied.Because("%s", SummarizeError(err))
	}
	f.Budget = o.registry.Budget()
	return f, err
}
