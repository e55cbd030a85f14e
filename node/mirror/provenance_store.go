package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/node/durable"
)

const (
	maxRecordedRepos   = 1000 // for one blob; the oldest are dropped
	provenanceCacheTTL = time.Hour
	pruneInterval      = 24 * time.Hour
)

// provenanceStore lists, for each blob, the mirrored repositories for which the mesh obtained it
// legitimately. It keeps one file for each blob, with one repository on each line. The records
// are not in Raft, because every pulled layer would cost a log entry. A lost record costs at
// most one download.
type provenanceStore struct {
	dir   string // "" keeps records in the cache only
	cache ttlCache[digest.Digest, []string]

	mu       sync.Mutex // serialises changes to the cache, and guards prunedAt
	prunedAt time.Time

	writeMu sync.Mutex // orders file writes; separate from mu so that readers never wait for fsync
}

func (s *provenanceStore) path(d digest.Digest) string {
	return filepath.Join(s.dir, d.Algorithm().String()+"-"+d.Encoded())
}

// repos returns the repositories recorded for d. The caller must not change the slice.
func (s *provenanceStore) repos(d digest.Digest) []string {
	if repos, ok := s.cache.get(d); ok {
		return repos
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loadLocked(d)
}

func (s *provenanceStore) loadLocked(d digest.Digest) []string {
	if repos, ok := s.cache.get(d); ok || s.dir == "" || d.Validate() != nil {
		return repos
	}
	data, err := os.ReadFile(s.path(d))
	if err != nil {
		return nil // an unreadable record proves nothing
	}
	repos := strings.Fields(string(data))
	s.cache.putSized(d, repos, len(data), provenanceCacheTTL)
	return repos
}

// add records repos for d. If the file cannot be written, the record lasts while it is cached.
func (s *provenanceStore) add(d digest.Digest, repos []string) error {
	if err := d.Validate(); err != nil {
		return err
	}
	s.mu.Lock()
	old := s.loadLocked(d)
	all := slices.Clone(old)
	for _, repo := range repos {
		if !slices.Contains(all, repo) {
			all = append(all, repo)
		}
	}
	if len(all) == len(old) {
		s.mu.Unlock()
		return nil
	}
	all = all[max(0, len(all)-maxRecordedRepos):]
	data := []byte(strings.Join(all, "\n") + "\n")
	s.cache.putSized(d, all, len(data), provenanceCacheTTL)
	s.mu.Unlock()
	if s.dir == "" {
		return nil
	}
	return s.flush(d)
}

// flush writes the cached record of d to its file.
func (s *provenanceStore) flush(d digest.Digest) error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	return durable.WriteFile(s.path(d), []byte(strings.Join(s.repos(d), "\n")+"\n"))
}

// claimPrune reports whether a prune is due, and if so starts the next interval.
func (s *provenanceStore) claimPrune() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dir == "" || time.Since(s.prunedAt) < pruneInterval {
		return false
	}
	s.prunedAt = time.Now()
	return true
}

// prune deletes the files older than minAge whose blobs are not in use, and temporary files
// that a crash left behind.
func (s *provenanceStore) prune(ctx context.Context, minAge time.Duration, isInUse func(digest.Digest) bool) error {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		if ctx.Err() != nil {
			return nil
		}
		if info, err := file.Info(); err != nil || time.Since(info.ModTime()) < minAge {
			continue
		}
		d := digest.Digest(strings.Replace(file.Name(), "-", ":", 1))
		if d.Validate() == nil && isInUse(d) {
			continue
		}
		if err := os.Remove(filepath.Join(s.dir, file.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		s.cache.remove(d)
	}
	return nil
}

// recordProvenance records repos for d on this node. Only writes make the store grow, so they
// also start its pruning.
func (m *Mirror) recordProvenance(ctx context.Context, d digest.Digest, repos ...string) {
	if err := m.provenance.add(d, repos); err != nil {
		m.Log.Warn("the origin of a mirrored blob cannot be recorded", "digest", d, "error", err)
		return
	}
	if !m.provenance.claimPrune() {
		return
	}
	m.goBackground(ctx, func(ctx context.Context) {
		err := m.provenance.prune(ctx, untaggedBlobTTL, func(d digest.Digest) bool {
			naming, linking, err := m.blobUsers(d)
			return err != nil || len(naming)+len(linking) > 0
		})
		if err != nil {
			m.Log.Warn("old records of mirrored blobs cannot be deleted", "error", err)
		}
	})
}

// copyProvenance adds the given nodes' records of d to this node's. Nodes that do not respond in
// time, and those of earlier versions, add nothing.
func (m *Mirror) copyProvenance(ctx context.Context, d digest.Digest, nodes []string) {
	ctx, cancel := context.WithTimeout(ctx, 2*staleTimeout)
	defer cancel()
	var requests errgroup.Group
	requests.SetLimit(16)
	for _, id := range nodes {
		if id == m.ID {
			continue
		}
		requests.Go(func() error {
			var repos []string
			req := peer.Request{Node: id, Path: provenancePath, JSON: d, Idempotent: true}
			if peer.Call(ctx, m.Client, req, &repos) == nil && len(repos) > 0 {
				m.recordProvenance(ctx, d, repos...)
			}
			return nil
		})
	}
	_ = requests.Wait() // always nil
}

// liveNodes returns the IDs of the members that gossip does not see as down.
func (m *Mirror) liveNodes() (ids []string) {
	for _, n := range m.Ring().Nodes() {
		if !n.Down {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// serveProvenance handles provenancePath.
func (m *Mirror) serveProvenance(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var d digest.Digest
		if decodeRequest(r, &d) != nil || d.Validate() != nil {
			refuse(w, oci.ErrDigestInvalid)
			return
		}
		_ = json.NewEncoder(w).Encode(m.provenance.repos(d)) // fails only if the peer has disconnected
	}
}
