package mirror

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// clientPool are the upstreams that this node has asked, each as its settings are.
type clientPool struct {
	mu       sync.Mutex
	byFolder map[string]*upstreamClient
}

// clientFor returns what this node knows of u. Where the settings have changed, it
// begins anew.
func (m *Mirror) clientFor(u *upstreamConfig) (*upstreamClient, error) {
	m.clients.mu.Lock()
	defer m.clients.mu.Unlock()
	old := m.clients.byFolder[u.Folder]
	if old != nil && old.u.Revision == u.Revision {
		return old, nil
	}
	o, err := m.newClient(u)
	if err != nil {
		return nil, err
	}
	if old != nil {
		old.close()
	}
	if m.clients.byFolder == nil {
		m.clients.byFolder = map[string]*upstreamClient{}
	}
	m.clients.byFolder[u.Folder] = o
	return o, nil
}

func (m *Mirror) newClient(u *upstreamConfig) (o *upstreamClient, err error) {
	o = &upstreamClient{m: m, u: u}
	o.lists.maxEntries = maxCachedLists
	cfg := upstream.Config{Host: u.Host, URL: u.URL, CA: []byte(u.CA), Version: m.Version}
	if u.URL != "" { // which may be another mesh
		cfg.Mesh = m.Catalog.Cluster().ID
	}
	cfg.Tokens = tokens{o}
	if o.storage, err = upstream.New(cfg); err != nil {
		return nil, err
	}
	cfg.Tokens, cfg.Username, cfg.Helper = nil, u.Username, u.Helper
	if cfg.Password, err = m.upstreams.Password(u); err != nil {
		return nil, err
	}
	if o.registry, err = upstream.New(cfg); err != nil {
		return nil, err
	}
	return o, nil
}

func (o *upstreamClient) close() {
	o.registry.Close()
	o.storage.Close()
}

func (s *clientPool) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.byFolder {
		o.close()
	}
}

// errNoToken marks a refusal that the coordinator got. Only that node knows whether it was
// the account that the upstream refused, so only that one reports it.
var errNoToken = errors.New("the coordinator got no token")

// tokens takes the tokens for an upstream from its coordinator.
type tokens struct{ o *upstreamClient }

// Token implements upstream.Tokens.
func (t tokens) Token(ctx context.Context, repository, refused string) (upstream.Token, error) {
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

// token answers a fetcher.
func (o *upstreamClient) token(ctx context.Context, q lookupRequest) (f lookupResult, err error) {
	if f.Granted, err = o.registry.Token(ctx, q.Name, q.Refused); err != nil {
		o.recordResult(err)
	}
	f.Budget = o.registry.Budget()
	return f, err
}
