package archive

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// memoryStore is a Store in memory, and its lock.
type memoryStore struct {
	Store     // answers the questions that touch no file
	lifecycle lifecycleFinding
	inspected string // the arguments of the last inspectLifecycle, with the content of its sample
	// before is called ahead of each operation, which fails with its error. name may be empty.
	before func(operation, name string) error

	mu        sync.Mutex
	files     map[string][]byte
	openFiles atomic.Int64
}

func newMemoryStore() *memoryStore {
	return &memoryStore{Store: NewDiskStore("memory"), files: map[string][]byte{}, before: failNothing}
}

func failNothing(_, _ string) error { return nil }

// failAll makes each operation of one kind fail with err.
func (s *memoryStore) failAll(failing string, err error) {
	s.before = func(operation, _ string) error {
		if operation == failing {
			return err
		}
		return nil
	}
}

func (s *memoryStore) copyFiles() map[string][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.files)
}

func (s *memoryStore) list(_ context.Context, folder string) iter.Seq2[storedFile, error] {
	return func(yield func(storedFile, error) bool) {
		if err := s.before("list", folder); err != nil {
			yield(storedFile{}, err)
			return
		}
		files := s.copyFiles()
		for _, name := range slices.Sorted(maps.Keys(files)) {
			if strings.HasPrefix(name, folder) && !yield(storedFile{name: name, size: int64(len(files[name]))}, nil) {
				return
			}
		}
	}
}

type memoryFile struct {
	io.Reader
	store *memoryStore
}

func (f memoryFile) Close() error {
	f.store.openFiles.Add(-1)
	return nil
}

func (s *memoryStore) open(_ context.Context, name string) (io.ReadCloser, int64, error) {
	if err := s.before("open", name); err != nil {
		return nil, 0, err
	}
	content, exists := s.copyFiles()[name]
	if !exists {
		return nil, 0, fs.ErrNotExist
	}

	file := memoryFile{bytes.NewReader(content), s}
	if err := s.before("read", name); err != nil {
		file.Reader = iotest.ErrReader(err)
	}
	s.openFiles.Add(1)
	return file, int64(len(content)), nil
}

func (s *memoryStore) put(_ context.Context, name string, size int64, content io.Reader) error {
	body, err := readBody(content, size)
	if err := cmp.Or(err, s.before("put", name)); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[name] = body
	return nil
}

func (s *memoryStore) delete(_ context.Context, name string) error {
	if err := s.before("delete", name); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.files, name)
	return nil
}

func (s *memoryStore) inspectLifecycle(_ context.Context, sample digest.Digest, size int64, harmless []string) lifecycleFinding {
	if sample != "" {
		s.inspected = fmt.Sprintf("%s %d %q", s.copyFiles()[blobName(sample)], size, harmless)
	}
	return s.lifecycle
}

func (s *memoryStore) lock(context.Context) (storeLock, error) { return s, s.before("lock", "") }
func (s *memoryStore) prepare(context.Context) error           { return s.before("prepare", "") }
func (s *memoryStore) sync(context.Context) error              { return s.before("sync", "") }
func (s *memoryStore) release(context.Context) error           { return s.before("release", "") }

// memoryBucket is a saver whose bucket is in memory. The calls to its mesh pass store.before too.
type memoryBucket struct {
	*saver
	t        *testing.T
	store    *memoryStore
	mesh     *scriptedMesh
	warnings []string
}

// runInMemory runs a subtest with an empty bucket, in which snapshots are kept for an hour.
func runInMemory(t *testing.T, name string, test func(*testing.T, *memoryBucket)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newMemoryBucket(t)) })
	})
}

func newMemoryBucket(t *testing.T) *memoryBucket {
	b := &memoryBucket{t: t, store: newMemoryStore(), mesh: &scriptedMesh{save: admin.BucketSave{ID: "save", BeganAt: time.Now()}}}
	run := &saveRun{store: b.store, unreadable: map[digest.Digest]error{}, isReported: map[digest.Digest]bool{}}
	run.SaveOptions = SaveOptions{
		Mesh: b, Status: admin.BucketStatus{Mesh: "mesh"}, Interval: time.Minute, KeepFor: time.Hour,
		OnVerified: func(_, _ int64) {}, Warn: func(text string) { b.warnings = append(b.warnings, text) },
	}
	b.saver = &saver{saveRun: run, save: b.mesh.save}
	b.writer.Directory = must(TakeDirectory(t.Context(), b.store, "mesh"))
	b.writer.known = blobSizes{}
	return b
}

// addOld adds a snapshot with the given age, whose blobs are words. The mesh could not send the blob "missing".
func (b *memoryBucket) addOld(age time.Duration, linked string) {
	var report admin.BackupReport
	sent, isIncomplete := strings.CutSuffix(linked, "missing")
	if isIncomplete {
		report = lacking("missing")
	}
	must(b.writer.Add(b.t.Context(), fetching(archiveOf(sent, linked, report)), time.Now().Add(-age)))
	b.writer.known = must(listBlobs(b.t.Context(), b.store))
}

// describe returns the contents of the blobs, and for each snapshot a letter for each blob that it has, has lost or misses.
func (b *memoryBucket) describe() string {
	store := newMemoryStore()
	store.files = b.store.copyFiles()
	var blobs, snapshots []string
	for d := range must(listBlobs(b.t.Context(), store)) {
		blobs = append(blobs, string(store.files[blobName(d)]))
	}
	slices.Sort(blobs)

	for _, name := range must(listSnapshots(b.t.Context(), store)) {
		summary := must(OpenSnapshot(b.t.Context(), store, name)).Summary
		snapshots = append(snapshots, strings.Repeat("b", summary.Blobs)+strings.Repeat("l", summary.Lost)+strings.Repeat("m", summary.MissingTotal))
	}
	return fmt.Sprint(blobs, snapshots)
}

func (b *memoryBucket) BucketStatus(ctx context.Context) (admin.BucketStatus, error) {
	return b.mesh.BucketStatus(ctx)
}

func (b *memoryBucket) BucketBlobs(context.Context) ([]admin.BucketBlob, error) {
	return b.mesh.marked, b.store.before("ask", "")
}

func (b *memoryBucket) BeginBucketSave(ctx context.Context, start admin.BucketSaveStart) (admin.BucketSave, error) {
	save, err := b.mesh.BeginBucketSave(ctx, start)
	return save, cmp.Or(err, b.store.before("ask", ""))
}

func (b *memoryBucket) ContinueBucketSave(ctx context.Context, step admin.BucketSaveStep) error {
	return cmp.Or(b.mesh.ContinueBucketSave(ctx, step), b.store.before("ask", ""))
}

func nameOf(blob string) string { return blobName(digest.FromString(blob)) }

// A command that fails must say so, unless the failure has changed nothing. It must also leave the needed blob and a snapshot of it.
func TestNoFailureOfAStoreOrAMeshIsHidden(t *testing.T) {
	newArchive := fetching(archiveOf("new", "kept new", admin.BackupReport{}))
	for name, row := range map[string]struct {
		run func(context.Context, *memoryBucket) error
		// repeated matches the operations whose failure a retry, or a later step, makes up for.
		repeated string
	}{
		"a backup": {
			repeated: "(open|read) .*info.json",
			run: func(ctx context.Context, b *memoryBucket) error {
				if _, err := b.writer.Add(ctx, newArchive, time.Now()); err != nil {
					return err
				}
				_, err := b.writer.Prune(ctx, 1)
				return err
			},
		},
		"a check": {
			run: func(ctx context.Context, b *memoryBucket) error {
				b.store.files[nameOf("old")] = []byte("OLD")
				removed, removeErr := b.writer.RemoveDamaged(ctx, func(_, _ int64) {})
				_, err := b.writer.FindDamagedSnapshots(ctx, removed)
				return cmp.Or(removeErr, err)
			},
		},
		"a save": {
			repeated: "release|(open|read) (blobs|.*info.json)",
			run: func(ctx context.Context, b *memoryBucket) error {
				b.mesh.marked = []admin.BucketBlob{{Digest: digest.FromString("new"), Size: 3}}
				b.Fetch = fetching(archiveOf("kept new", "kept new", admin.BackupReport{}))
				b.Verify = true
				_, err := Save(ctx, b.store, b.SaveOptions)
				return err
			},
		},
		"freeing space": {
			run: func(ctx context.Context, b *memoryBucket) error {
				b.FetchMetadata = fetching(archiveOf("", "kept", admin.BackupReport{}))
				b.writer.added.Snapshot = time.Now().UTC().Format(snapshotNameLayout)
				return b.pruneWithoutSnapshot(ctx)
			},
		},
		"rewriting": {
			repeated: "(open|read) blobs",
			run: func(ctx context.Context, b *memoryBucket) error {
				b.store.lifecycle = newFinding(admin.BucketRulesAbsent)
				return b.rewriteObjects(ctx)
			},
		},
		"a take-over": {
			repeated: "(open|read) flotilla-backup.json",
			run: func(ctx context.Context, b *memoryBucket) error {
				s, err := OpenSnapshot(ctx, b.store, "")
				if err != nil {
					return err
				}
				_, bucketErr := s.ReadBucket(ctx)
				_, othersErr := s.ListUnknownOthers(ctx)
				return cmp.Or(bucketErr, othersErr, s.WriteTakeOver(ctx, io.Discard, admin.Bucket{}))
			},
		},
	} {
		runInMemory(t, name, func(t *testing.T, _ *memoryBucket) {
			var sound string
			for failAt := int64(0); ; failAt++ {
				b := newMemoryBucket(t)
				b.addOld(3*time.Hour, "kept old")
				b.addOld(2*time.Hour, "kept deleted")
				var calls atomic.Int64
				failed := ""
				b.store.before = func(operation, name string) error {
					if calls.Add(1) != failAt {
						return nil
					}
					failed = operation + " " + name
					return requestError{text: "injected"}
				}

				err := row.run(t.Context(), b)

				got := b.describe()
				blobs, _, _ := strings.Cut(got, " [")
				switch {
				case failAt == 0:
					sound = must(blobs, err)
				case failed == "":
					return
				case err == nil && (blobs != sound || !regexp.MustCompile(cmp.Or(row.repeated, "^$")).MatchString(failed)):
					t.Errorf("call %d, %s, fails unnoticed and leaves %s; want an error, or a retry and %s", failAt, failed, got, sound)
				}
				if !strings.Contains(got, "kept") || strings.HasSuffix(got, "[]") || b.store.openFiles.Load() != 0 {
					t.Errorf("call %d, %s, leaves %s and %d open files; want the kept blob, a snapshot and no file", failAt, failed, got, b.store.openFiles.Load())
				}
			}
		})
	}
}
