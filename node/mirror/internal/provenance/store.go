package provenance

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/singleflight"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

const (
	maxRecordedRepos = 1000 // for one blob; the oldest are dropped
	recordCacheTTL   = time.Hour
	unsavedRecordTTL = 30 * 24 * time.Hour
	pruneInterval    = 24 * time.Hour

	// maxConcurrentWrites limits the record files that are written at once. Each may block a thread in a sync.
	maxConcurrentWrites = 64

	// templateTTL is how long new records link to one template. They share its modification time, which prune takes for their age.
	templateTTL = time.Minute
)

// store lists, for each blob, the mirrored repositories for which the mesh obtained it
// legitimately. It keeps one file for each blob, with one repository on each line. The records
// are not in Raft, because every pulled layer would cost a log entry. A lost record costs at
// most one download.
type store struct {
	dir     string // "" keeps records in the cache only
	cache   work.Cache[digest.Digest, []string]
	unsaved work.Cache[digest.Digest, []string] // records that are newer than their files

	mu        sync.Mutex // serialises changes to both caches, and guards the two fields below
	prunedAt  time.Time
	nextBatch *flushBatch // the batch that has not begun; may be nil

	writeMu sync.Mutex // orders the batches; separate from mu so that readers never wait for fsync

	templateWrites singleflight.Group // by path
}

func (s *store) path(d digest.Digest) string {
	return filepath.Join(s.dir, d.Algorithm().String()+"-"+d.Encoded())
}

// repos returns the repositories recorded for d. The caller must not change the slice.
func (s *store) repos(d digest.Digest) []string {
	if repos, ok := s.cache.Get(d); ok {
		return repos
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loadLocked(d)
}

func (s *store) loadLocked(d digest.Digest) []string {
	if repos, ok := s.unsaved.Get(d); ok {
		return repos
	}
	if repos, ok := s.cache.Get(d); ok || s.dir == "" || d.Validate() != nil {
		return repos
	}
	data, err := os.ReadFile(s.path(d))
	if err != nil {
		return nil // an unreadable record proves nothing
	}
	repos := strings.Fields(string(data))
	s.cache.PutSized(d, repos, len(data), recordCacheTTL)
	return repos
}

// add records repos for d. If the file cannot be written, the record stays in memory, and the
// next add for d tries again.
func (s *store) add(d digest.Digest, repos []string) error {
	if err := d.Validate(); err != nil {
		return err
	}
	s.addInMemory(d, repos)
	for s.isUnsaved(d) { // again if the record has grown during the write
		if err := s.flush(d); err != nil {
			return err
		}
	}
	return nil
}

// addInMemory records repos for d, which must be valid, and leaves the record unsaved.
func (s *store) addInMemory(d digest.Digest, repos []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.loadLocked(d)
	all := slices.Clone(old)
	for _, repo := range repos {
		if !slices.Contains(all, repo) {
			all = append(all, repo)
		}
	}
	if len(all) > len(old) {
		all = all[max(0, len(all)-maxRecordedRepos):]
		size := len(strings.Join(all, "\n"))
		s.cache.PutSized(d, all, size, recordCacheTTL)
		if s.dir != "" {
			s.unsaved.PutSized(d, all, size, unsavedRecordTTL)
		}
	}
}

// isUnsaved reports whether the record of d has yet to be written to its file.
func (s *store) isUnsaved(d digest.Digest) bool {
	_, ok := s.unsaved.Get(d)
	return ok
}

// flushBatch is a group commit: the records of all callers that arrive while the previous batch is written.
// Their files are synced concurrently, and share one sync of the directory.
type flushBatch struct {
	writes map[digest.Digest]*recordWrite // guarded by store.mu until the batch begins
	done   chan struct{}
}

// recordWrite is the write of one record's file. Its fields are valid once its batch is done.
type recordWrite struct {
	repos []string // nil if an earlier batch has saved the record
	err   error
}

// flush makes the unsaved record of d durable.
func (s *store) flush(d digest.Digest) error {
	batch, isFirst := s.joinBatch(d)
	if isFirst {
		s.runBatch(batch)
	}
	<-batch.done
	return batch.writes[d].err
}

// joinBatch adds d to the batch that has not begun. The caller that creates the batch must run it.
func (s *store) joinBatch(d digest.Digest) (batch *flushBatch, isFirst bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	isFirst = s.nextBatch == nil
	if isFirst {
		s.nextBatch = &flushBatch{writes: map[digest.Digest]*recordWrite{}, done: make(chan struct{})}
	}
	s.nextBatch.writes[d] = &recordWrite{}
	return s.nextBatch, isFirst
}

// runBatch waits for the previous batch, and then saves the latest state of the batch's records.
func (s *store) runBatch(batch *flushBatch) {
	defer close(batch.done)
	s.writeMu.Lock()
	defer s.writeMu.Unlock()

	s.mu.Lock()
	s.nextBatch = nil
	s.mu.Unlock()

	dirErr := s.writeFiles(batch)

	s.mu.Lock()
	defer s.mu.Unlock()
	for d, w := range batch.writes {
		if w.err == nil {
			w.err = dirErr
		}
		if latest, _ := s.unsaved.Get(d); w.err == nil && slices.Equal(latest, w.repos) {
			s.unsaved.Remove(d)
		}
	}
}

// writeFiles writes the batch's records, and notes the result of each. It returns an error of the directory.
func (s *store) writeFiles(batch *flushBatch) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}

	var writing errgroup.Group
	writing.SetLimit(maxConcurrentWrites)
	for d, w := range batch.writes {
		if w.repos, _ = s.unsaved.Get(d); w.repos == nil {
			continue
		}
		writing.Go(func() error {
			w.err = s.writeFile(d, w.repos)
			return nil
		})
	}
	_ = writing.Wait() // the goroutines return no errors

	return durable.SyncFolder(s.dir)
}

// writeFile writes the record of d. The caller syncs the directory.
func (s *store) writeFile(d digest.Digest, repos []string) error {
	content := strings.Join(repos, "\n") + "\n"

	// Most records name one repository, and many in a row the same. A hard link needs no inode, block or sync of its
	// own, and is safe because no file is changed in place. It fails if the record exists, or the file system has no links.
	if len(repos) == 1 && s.linkToTemplate(s.path(d), content) == nil {
		return nil
	}
	return replaceFile(s.path(d), content)
}

// linkToTemplate creates path as a hard link to a template: a file that is named after its content. To prune, a
// template is a temporary file.
func (s *store) linkToTemplate(path, content string) error {
	template := filepath.Join(s.dir, "template-"+digest.FromString(content).Encoded())
	_, err, _ := s.templateWrites.Do(template, func() (any, error) {
		info, err := os.Stat(template)
		if err == nil && time.Since(info.ModTime()) < templateTTL {
			return nil, nil
		}
		return nil, replaceFile(template, content)
	})
	if err != nil {
		return err
	}
	return os.Link(template, path)
}

// replaceFile atomically replaces the file at path. The caller syncs the directory.
func replaceFile(path, content string) error {
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	return durable.WriteAndRename(f, path, func(w io.Writer) error {
		_, err := io.WriteString(w, content)
		return err
	})
}

// claimPrune reports whether a prune is due, and if so starts the next interval.
func (s *store) claimPrune() bool {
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
func (s *store) prune(ctx context.Context, minAge time.Duration, isInUse func(digest.Digest) bool) error {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}
	for _, file := range files {
		if ctx.Err() != nil {
			return nil
		}
		info, err := file.Info()
		if err != nil || time.Since(info.ModTime()) < minAge {
			continue
		}
		d := digest.Digest(strings.Replace(file.Name(), "-", ":", 1))
		if isRecord := d.Validate() == nil; (isRecord && isInUse(d)) || (!isRecord && time.Since(info.ModTime()) < time.Minute) {
			continue // a young temporary file belongs to a running flush
		}
		if err := os.Remove(filepath.Join(s.dir, file.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		s.cache.Remove(d)
	}
	return nil
}

// ListRecorded returns the repositories that this node has recorded for d. The caller must not change the slice.
func (g *Guard) ListRecorded(d digest.Digest) []string { return g.records.repos(d) }

// saveTimeout is how long Record waits for the disk. A pull of a stored blob must not hang while the disk stalls writes.
const saveTimeout = 100 * time.Millisecond

// Record records repos for d on this node. The record applies at once, and a slow disk gets it in the background.
func (g *Guard) Record(ctx context.Context, d digest.Digest, repos ...string) {
	if d.Validate() != nil {
		return
	}
	g.records.addInMemory(d, repos)
	saved := make(chan struct{})
	isSaving := g.saves.TryStart(ctx, g.cfg.Background, d, func(ctx context.Context) {
		defer close(saved)
		g.recordDurably(ctx, d)
	})
	if isSaving {
		select {
		case <-saved:
		case <-time.After(saveTimeout):
		}
	}
}

// recordDurably is Record, but waits for the disk. Only writes make the store grow, so they also start its pruning.
func (g *Guard) recordDurably(ctx context.Context, d digest.Digest, repos ...string) {
	if err := g.records.add(d, repos); err != nil {
		g.cfg.Log.Warn("the origin of a mirrored blob cannot be recorded", "digest", d, "error", err)
		return
	}
	if !g.records.claimPrune() {
		return
	}
	g.cfg.Background.Start(ctx, func(ctx context.Context) {
		err := g.records.prune(ctx, g.cfg.UnusedRecordTTL, func(d digest.Digest) bool {
			naming, linking, err := g.reposUsingBlob(d)
			return err != nil || len(naming)+len(linking) > 0
		})
		if err != nil {
			g.cfg.Log.Warn("old records of mirrored blobs cannot be deleted", "error", err)
		}
	})
}

// DropUnheld deletes the records of the blobs that this node does not hold. It is for a disk
// that is out of inodes: a record otherwise outlives its evicted blob for as long as a manifest names
// the blob. A record with a restricted repository stays, because it guards the copies on other nodes.
func (g *Guard) DropUnheld() {
	isRestricted := func(repo string) bool { return !g.isPublic(repo) }
	isNeeded := func(d digest.Digest) bool {
		return g.cfg.IsHeld(d) || slices.ContainsFunc(g.records.repos(d), isRestricted)
	}
	if err := g.records.prune(context.Background(), 0, isNeeded); err != nil && !errors.Is(err, fs.ErrNotExist) {
		g.cfg.Log.Warn("the records of evicted blobs cannot be deleted", "error", err)
	}
}
