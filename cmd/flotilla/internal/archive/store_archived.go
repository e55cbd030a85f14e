package archive

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Archived describes objects in a storage class that cannot be read until they are thawed. A listing does not tell
// whether that has been done.
type Archived struct {
	Total   int      `json:"total"`
	Bytes   int64    `json:"bytes"`
	Objects []string `json:"objects"` // the first admin.MaxMissingBlobs, sorted; relative to the directory
}

// classRecorder is a Store that remembers the archived files of its listings, so that naming them needs no request.
// A call of list must overlap with no other list or delete.
type classRecorder struct {
	Store
	archived map[string]int64 // sizes by name
	deleting sync.Mutex       // guards archived while deletions run

	isDamaged map[digest.Digest]bool // the results of Snapshot.isStillDamaged since the last listing
}

func newClassRecorder(store Store) *classRecorder {
	return &classRecorder{Store: store, archived: map[string]int64{}, isDamaged: map[digest.Digest]bool{}}
}

func (r *classRecorder) list(ctx context.Context, folder string) iter.Seq2[storedFile, error] {
	return func(yield func(storedFile, error) bool) {
		clear(r.isDamaged)
		for file, err := range r.Store.list(ctx, folder) {
			if file.isArchived {
				r.archived[file.name] = file.size
			} else {
				delete(r.archived, file.name)
			}
			if !yield(file, err) {
				return
			}
		}
	}
}

func (r *classRecorder) delete(ctx context.Context, name string) error {
	if err := r.Store.delete(ctx, name); err != nil {
		return err
	}

	r.deleting.Lock()
	defer r.deleting.Unlock()
	delete(r.archived, name)
	return nil
}

func (r *classRecorder) summarizeArchived(include func(name string) bool) (archived Archived) {
	for _, name := range slices.Sorted(maps.Keys(r.archived)) {
		if !include(name) {
			continue
		}
		archived.Total++
		archived.Bytes += r.archived[name]
		if len(archived.Objects) < admin.MaxMissingBlobs {
			archived.Objects = append(archived.Objects, name)
		}
	}
	return archived
}

// Archived returns the archived blobs and snapshot files that the directory had at its last listing.
func (d *Directory) Archived() Archived {
	return d.store.summarizeArchived(func(string) bool { return true })
}

// Archived returns the archived objects that a restore of the whole snapshot reads.
func (s *Snapshot) Archived() Archived {
	isOwn := s.listFiles()
	return s.store.summarizeArchived(func(name string) bool { return isOwn[name] })
}

// ArchivedOfOthers returns the directory's archived objects that the snapshot does not need.
func (s *Snapshot) ArchivedOfOthers() Archived {
	isOwn := s.listFiles()
	return s.store.summarizeArchived(func(name string) bool { return !isOwn[name] })
}

// ArchivedOf returns the archived blobs of the repositories in plans.
func (s *Snapshot) ArchivedOf(plans []*RepositoryRestore) Archived {
	isNeeded := map[string]bool{}
	for _, plan := range plans {
		for d := range plan.backup.Blobs {
			isNeeded[blobName(d)] = true
		}
		for d, m := range plan.backup.Manifests {
			if m.Body == nil {
				isNeeded[blobName(d)] = true
			}
		}
	}
	return s.store.summarizeArchived(func(name string) bool { return isNeeded[name] })
}

func (s *Snapshot) listFiles() map[string]bool {
	isOwn := map[string]bool{snapshotFileName(s.Name, metadataFile): true, snapshotFileName(s.Name, infoFile): true}
	for _, d := range s.blobs {
		isOwn[blobName(d)] = true
	}
	return isOwn
}
