package disk

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

const stateFileSuffix = ".json"

// stateFileSize is the fixed size of an upload's state file. One write replaces it in place, so a
// killed process leaves the old or the new state. The size fits the longest repository name and a
// sha512 hash state.
const stateFileSize = 1024

// uploadState is the persistent form of an upload session, stored as JSON padded with spaces. It is
// not synced. After a power cut it may be stale, missing or corrupt, and the data file may be
// shorter than Size. The upload then resumes from the bytes that exist, or is lost and the client
// starts again. In every case Finish verifies the digest.
type uploadState struct {
	Repo      string           `json:"repo"`
	Algorithm digest.Algorithm `json:"algorithm"`
	Size      int64            `json:"size"`
	Hash      []byte           `json:"hash,omitempty"` // hash state from MarshalBinary
	Boot      string           `json:"boot,omitempty"`
	Done      digest.Digest    `json:"done,omitempty"`
	Moved     string           `json:"moved,omitempty"`
	Unacked   int64            `json:"unacked,omitempty"` // bytes at the end that came from broken requests
}

func (s *Store) uploadStatePath(up *upload) string { return s.uploadsDir + up.id + stateFileSuffix }

// saveUploadState writes the state file of up. The caller has acquired up.
func (s *Store) saveUploadState(up *upload) error {
	rec := uploadState{Repo: up.repo, Algorithm: up.algorithm, Size: up.size.Load(), Boot: s.bootID, Done: up.finishedAs, Moved: up.movedTo}
	if !up.isClosed() {
		rec.Unacked = rec.Size - up.acknowledged
	}
	if m, ok := up.hash.(encoding.BinaryMarshaler); ok {
		state, err := m.MarshalBinary()
		if err != nil {
			return oci.ErrUnavailable.Wrap(err)
		}
		rec.Hash = state
	}
	b, err := json.Marshal(rec)
	if err != nil {
		return oci.ErrUnavailable.Wrap(err)
	}
	if len(b) > stateFileSize {
		return oci.ErrNameInvalid.Because("the repository name is too long")
	}
	b = append(b, bytes.Repeat([]byte{' '}, stateFileSize-len(b))...)
	s.sys.beforeStep("record upload")
	f, err := openFile(s.uploadStatePath(up), os.O_WRONLY|os.O_CREATE)
	if s.noteWriteResult(err) != nil {
		return asDiskError(err)
	}
	_, err = f.WriteAt(b, 0)
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return asDiskError(err)
	}
	return nil
}

// loadUploads restores the sessions of the previous process, and removes data files that have no
// session.
func (s *Store) loadUploads() error {
	s.uploads.byID = map[string]*upload{}
	s.uploads.openByOwner = map[string]int{}
	s.bootID = s.sys.bootID()
	entries, err := os.ReadDir(s.uploadsDir)
	if err != nil {
		return err
	}
	s.deferred.ids = map[string]bool{}
	withoutData := 0
	for i, e := range entries {
		id, isState := strings.CutSuffix(e.Name(), stateFileSuffix)
		if !isState || !isValidUploadID(id) {
			continue
		}
		if hasData := i > 0 && entries[i-1].Name() == id; !hasData { // entries is sorted
			withoutData++
			if withoutData > maxEagerUploads {
				s.deferred.ids[id] = true
				continue
			}
		}
		s.restoreUpload(id)
	}
	s.uploads.sortFinished()
	for _, e := range entries {
		if isValidUploadID(e.Name()) && s.uploads.byID[e.Name()] == nil {
			_ = os.Remove(s.uploadsDir + e.Name())
		}
	}
	return nil
}

// restoreUpload adds a session of the previous process to the table, or removes its state file if that
// is unusable.
func (s *Store) restoreUpload(id string) {
	up, err := s.loadUpload(id)
	if err != nil {
		s.log.Warn("upload lost with the last process", "id", id, "error", err)
		_ = os.Remove(s.uploadsDir + id + stateFileSuffix)
		return
	}
	s.uploads.mu.Lock()
	defer s.uploads.mu.Unlock()
	s.uploads.byID[id] = up
	if up.isClosed() {
		s.uploads.finishedIDs = append(s.uploads.finishedIDs, id)
	} else {
		s.uploads.addOpenCount(up, 1)
	}
}

// sortFinished drops the expired sessions from finishedIDs, and puts the others in order of their last
// use.
func (u *uploadTable) sortFinished() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.finishedIDs = slices.DeleteFunc(u.finishedIDs, func(id string) bool { return u.byID[id] == nil })
	slices.SortFunc(u.finishedIDs, func(a, b string) int {
		return cmp.Or(u.byID[a].lastUsed.Compare(u.byID[b].lastUsed), cmp.Compare(a, b))
	})
}

// loadUpload reads one session. It truncates bytes written after the state was last saved,
// because the saved hash does not cover them.
func (s *Store) loadUpload(id string) (*upload, error) {
	name := s.uploadsDir + id
	rec, used, err := readUploadState(name + stateFileSuffix)
	if err != nil {
		return nil, err
	}
	if now := time.Now(); used.After(now) { // a wrong clock must not keep the session for years
		used = now
	}
	up := &upload{id: id, repo: rec.Repo, algorithm: rec.Algorithm, lastUsed: used, finishedAs: rec.Done, movedTo: rec.Moved}
	up.size.Store(rec.Size)
	up.acknowledged = rec.Size - max(rec.Unacked, 0)
	if up.isClosed() {
		return up, nil
	}
	h, err := newHash(rec.Algorithm)
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist) && rec.Size == 0:
		up.hash = h
		return up, nil
	case err != nil:
		return nil, err
	case info.Size() > rec.Size:
		if err := os.Truncate(name, rec.Size); err != nil {
			return nil, err
		}
	case info.Size() < rec.Size:
		up.size.Store(info.Size())
		up.acknowledged = min(up.acknowledged, info.Size())
		return up, nil
	}
	if s.bootID != "" && rec.Boot == s.bootID && h.(encoding.BinaryUnmarshaler).UnmarshalBinary(rec.Hash) == nil {
		up.hash = h
	}
	return up, nil
}

func readUploadState(path string) (rec uploadState, used time.Time, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return rec, used, err
	}
	if err := json.Unmarshal(b, &rec); err != nil {
		return rec, used, err
	}
	if rec.Size < 0 {
		return rec, used, fmt.Errorf("negative size in %s", path)
	}
	info, err := os.Stat(path)
	if err != nil {
		return rec, used, err
	}
	return rec, info.ModTime(), nil
}

// bootID identifies the current boot of the operating system, or is "" if unavailable. While it is
// unchanged, unsynced writes are still in the page cache.
func bootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// emptyUploadTTL replaces UploadTTL for sessions without data. A client can open thousands of them
// per second, and they hold nothing worth resuming.
const emptyUploadTTL = 10 * time.Minute

// Sweep deletes the upload sessions, open or finished, that have been idle for UploadTTL, or for ten
// minutes if they are empty. It also removes abandoned files. It returns the number of sessions
// deleted.
func (s *Store) Sweep(now time.Time) (expired int) {
	s.loadDeferredUploads()
	deadline := now.Add(-s.cfg.UploadTTL)
	for _, up := range s.uploads.acquireExpired(deadline, now.Add(-min(emptyUploadTTL, s.cfg.UploadTTL))) {
		s.expireUpload(up)
		expired++
	}
	// A file that is still being written has a recent modification time, because of SourceSilence
	// and the deadlines of Put's callers.
	fillsDeadline := deadline
	isFull := errors.Is(s.Full(), oci.ErrDiskFull)
	if isFull {
		fillsDeadline = now.Add(-min(emptyUploadTTL, s.cfg.UploadTTL))
	}
	s.removeStaleFiles(s.fillsDir, fillsDeadline, func(name string) bool {
		return name != derivedDirName && !strings.HasPrefix(name, partialPrefix)
	})
	s.derived.removeUsedBefore(now.Add(-derivedTTL))
	s.derived.saveUseTimes()
	s.sweepPartials(now, isFull)
	s.removeStaleFiles(s.uploadsDir, deadline, func(name string) bool {
		s.uploads.mu.Lock()
		defer s.uploads.mu.Unlock()
		return s.uploads.byID[strings.TrimSuffix(name, stateFileSuffix)] == nil
	})
	s.recountTempFiles()
	return expired
}

// Receiving reports whether a client used an upload within the last d. Such a client may send more
// data, or is about to push the manifest for a finished blob.
func (s *Store) Receiving(d time.Duration) bool {
	s.loadDeferredUploads()
	since := time.Now().Add(-d)
	s.uploads.mu.Lock()
	defer s.uploads.mu.Unlock()
	for _, up := range s.uploads.byID {
		if up.busy != nil || up.lastUsed.After(since) {
			return true
		}
	}
	return false
}

// acquireExpired locks and returns the idle sessions last used before deadline. Empty sessions, which cost a
// client nothing to open, also expire if last used before emptyDeadline.
func (u *uploadTable) acquireExpired(deadline, emptyDeadline time.Time) (expired []*upload) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, up := range u.byID {
		empty := up.size.Load() == 0 && !up.isClosed()
		if up.busy == nil && (up.lastUsed.Before(deadline) || (empty && up.lastUsed.Before(emptyDeadline))) {
			up.busy = make(chan struct{})
			expired = append(expired, up)
		}
	}
	return expired
}

func (s *Store) removeStaleFiles(dir string, deadline time.Time, abandoned func(name string) bool) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		s.log.Warn("cannot sweep", "error", err)
		return
	}
	for _, e := range entries {
		if !abandoned(e.Name()) { // saves a stat for each of thousands of finished sessions
			continue
		}
		if info, err := e.Info(); err == nil && info.ModTime().Before(deadline) {
			_ = os.Remove(dir + e.Name())
		}
	}
}
