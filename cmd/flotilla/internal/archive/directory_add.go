package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Added is the result of Directory.Add.
type Added struct {
	Summary         // of the snapshot, including the blobs that the directory had before
	Snapshot string `json:"snapshot"`
	NewBlobs int    `json:"newBlobs"`
	NewBytes int64  `json:"newBytes"`
}

// Fetcher requests an archive. known is nil, or has a sorted line "DIGEST SIZE" for each blob that it may omit.
type Fetcher func(ctx context.Context, known io.Reader) (io.ReadCloser, error)

// Add stores the blobs of an archive, and then its metadata as a snapshot that is named after now.
func (d *Directory) Add(ctx context.Context, fetch Fetcher, now time.Time) (Added, error) {
	known, err := listBlobs(ctx, d.store)
	if err != nil {
		return Added{}, err
	}
	w := snapshotWriter{Directory: d, known: known}
	return w.write(ctx, fetch, now)
}

// AddMetadata is like Add for an archive without blobs. The snapshot uses those that the directory has.
func (d *Directory) AddMetadata(ctx context.Context, fetch Fetcher, now time.Time) (Added, error) {
	w := snapshotWriter{Directory: d, known: blobSizes{}, isMetadataOnly: true}
	return w.write(ctx, fetch, now)
}

// snapshotWriter adds one snapshot to a directory.
type snapshotWriter struct {
	*Directory
	isMetadataOnly  bool
	isSave          bool                     // a snapshot without new blobs relies on the first listing
	hasReplacements bool                     // known omits files that exist
	unreadable      map[digest.Digest]string // see snapshotInfo

	linked, unlinked []digest.Digest // the blobs of the snapshot, once it is committed
	info             snapshotInfo    // as it was committed

	mu    sync.Mutex // guards the rest while uploads run
	known blobSizes  // the blobs that the directory had, and those that were stored since
	added Added
}

func (w *snapshotWriter) write(ctx context.Context, fetch Fetcher, now time.Time) (_ Added, err error) {
	w.added.Snapshot, err = w.chooseName(ctx, now)
	if err != nil {
		return Added{}, err
	}
	received, err := w.receiveWithRetry(ctx, fetch)
	if err != nil {
		return Added{}, err
	}
	if err := w.commit(ctx, received); err != nil {
		return Added{}, fmt.Errorf("the %s is incomplete: %w", w.store.messageTerms().result, err)
	}
	return w.added, nil
}

// replaceBlob has the node send d again. That needs no proof of a fault, because the name of a file is its digest.
func (w *snapshotWriter) replaceBlob(d digest.Digest) {
	delete(w.known, d)
	w.hasReplacements = true
}

// chooseName returns a name that sorts after all others even if the clock was set back, so that the newest
// snapshot is never the one pruned.
func (w *snapshotWriter) chooseName(ctx context.Context, now time.Time) (string, error) {
	names, err := listSnapshots(ctx, w.store)
	name := now.UTC().Format(snapshotNameLayout)
	if len(names) > 0 && name <= names[len(names)-1] {
		newest, _ := time.Parse(snapshotNameLayout, names[len(names)-1]) // listSnapshots has checked it
		name = newest.Add(time.Second).Format(snapshotNameLayout)
	}
	return name, err
}

// receiveWithRetry stores an archive. A node ends the stream when a slow store keeps it waiting, so what is missing is
// requested again, as long as each attempt brings a new blob or gets further than the one before.
func (w *snapshotWriter) receiveWithRetry(ctx context.Context, fetch Fetcher) (Summary, error) {
	var interruption error
	furthest := int64(0) // bytes of the longest stream since the last new blob
	for {
		blobsBefore := len(w.known)
		body, err := fetch(ctx, w.formatKnownBlobs())
		if err != nil {
			return Summary{}, errors.Join(interruption, err)
		}
		stream := &watchedReader{from: body}
		received, err := w.receive(ctx, stream)
		_ = body.Close()
		if err == nil {
			return received, nil
		}
		interruption = fmt.Errorf("the %s is incomplete: %w", w.store.messageTerms().result, err)
		switch {
		case !stream.isBroken || ctx.Err() != nil || errors.As(err, new(requestError)):
			return Summary{}, interruption
		case len(w.known) > blobsBefore:
			furthest = 0
		case stream.bytes > furthest:
			furthest = stream.bytes
		default:
			return Summary{}, interruption
		}
	}
}

func (w *snapshotWriter) formatKnownBlobs() io.Reader {
	if w.isMetadataOnly {
		return nil
	}
	var list bytes.Buffer
	for _, blob := range slices.Sorted(maps.Keys(w.known)) {
		fmt.Fprintln(&list, blob, w.known[blob])
	}
	return &list
}

// receive lets the uploads finish also if the stream breaks, so that the next attempt need not repeat them.
func (w *snapshotWriter) receive(ctx context.Context, stream io.Reader) (received Summary, err error) {
	uploads := w.store.transfers().NewGroup(ctx)
	err = received.readEntries(stream, func(blob digest.Digest, size int64, content io.Reader) error {
		if blob != "" {
			return w.receiveBlob(uploads, blob, size, content)
		}
		if err := uploads.Wait(); err != nil {
			return err
		}
		if err := w.lock.sync(ctx); err != nil { // a later holder of the lock may have chosen the same name
			return err
		}
		return w.store.put(ctx, snapshotFileName(w.added.Snapshot, metadataFile), size, content)
	})
	return received, cmp.Or(uploads.Wait(), err)
}

// receiveBlob verifies a blob as it reads it. A small one is then stored in the background.
func (w *snapshotWriter) receiveBlob(uploads *bulk.Group, blob digest.Digest, size int64, content io.Reader) error {
	content, err := newVerifyingReader(content, blob, size)
	if err != nil {
		return err
	}
	if size > maxBufferedSize {
		return w.putBlob(uploads.Context(), blob, size, content)
	}
	return uploads.ReadAndStart(content, size, func(ctx context.Context, body []byte) error {
		return w.putBlob(ctx, blob, size, bytes.NewBuffer(body))
	})
}

func (w *snapshotWriter) putBlob(ctx context.Context, blob digest.Digest, size int64, content io.Reader) error {
	if err := w.store.put(ctx, blobName(blob), size, content); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.known[blob] = size
	w.added.NewBlobs++
	w.added.NewBytes += size
	return nil
}

// commit makes the snapshot exist, after its blobs and its metadata are durable.
func (w *snapshotWriter) commit(ctx context.Context, received Summary) error {
	blobs, err := w.readMetadataBack(ctx)
	if err != nil {
		return err
	}
	info, err := w.compareWithStore(ctx, received, blobs)
	if err != nil {
		return err
	}

	w.added.Summary = info.Summary
	w.info = info
	w.unlinked = info.LastCopies
	for _, blob := range blobs {
		w.linked = append(w.linked, blob.Digest)
	}

	if err := w.lock.sync(ctx); err != nil {
		return err
	}
	if err := writeJSONFile(ctx, w.store, snapshotFileName(w.added.Snapshot, infoFile), info); err != nil {
		return err
	}
	return w.lock.sync(ctx)
}

// readMetadataBack verifies the stored metadata, and returns the blobs that it names.
func (w *snapshotWriter) readMetadataBack(ctx context.Context) ([]state.BackupBlob, error) {
	metadata, _, err := w.store.open(ctx, snapshotFileName(w.added.Snapshot, metadataFile))
	if err != nil {
		return nil, err
	}
	defer metadata.Close()

	blobs, err := state.ReadBackupBlobs(metadata)
	return blobs, explainMetadataError(err)
}

// listStoredBlobs spares an idle save its second listing, for which a service charges each hour.
func (w *snapshotWriter) listStoredBlobs(ctx context.Context) (blobSizes, error) {
	if w.isSave && w.added.NewBlobs == 0 && !w.hasReplacements {
		return w.known, nil
	}
	return listBlobs(ctx, w.store)
}

// compareWithStore compares the blobs of the stored metadata with a new listing.
func (w *snapshotWriter) compareWithStore(ctx context.Context, received Summary, blobs []state.BackupBlob) (snapshotInfo, error) {
	info := snapshotInfo{Summary: Summary{Metadata: received.Metadata, BackupReport: received.BackupReport}, MetadataOnly: w.isMetadataOnly}
	info.Unreadable = w.unreadable
	stored, err := w.listStoredBlobs(ctx)
	if err != nil {
		return info, err
	}

	isMissing := map[digest.Digest]bool{}
	for _, m := range received.Missing {
		isMissing[m.Digest] = true
	}
	for _, blob := range received.lastCopies { // of the others, the mesh had no copy either
		if isMissing[blob] || stored.has(blob) || w.known.has(blob) {
			info.LastCopies = append(info.LastCopies, blob)
			blobs = append(blobs, state.BackupBlob{Digest: blob})
		}
	}
	for _, blob := range blobs {
		switch d := blob.Digest; {
		case w.known.has(d) && (!stored.has(d) || stored[d] != w.known[d]):
			info.addMissing(d, reasonAbsent)
		case stored.has(d):
			info.Blobs++
			info.Bytes += stored[d]
		case !w.isMetadataOnly && !blob.Lost && received.IsComplete():
			info.Deleted = append(info.Deleted, d)
		}
	}
	return info, nil
}

// verifyingReader returns errDamaged in place of the last bytes of a blob that does not match its digest. An error
// after them would be too late, because a store that knows the size never reads on.
type verifyingReader struct {
	from      io.Reader
	verifier  digest.Verifier
	remaining int64
}

func newVerifyingReader(content io.Reader, d digest.Digest, size int64) (io.Reader, error) {
	verifier := d.Verifier()
	if size == 0 && !verifier.Verified() { // nothing is read of an empty file
		return nil, errDamaged
	}
	return &verifyingReader{content, verifier, size}, nil
}

// Read implements io.Reader.
func (r *verifyingReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	_, _ = r.verifier.Write(p[:n])
	r.remaining -= int64(n)
	if r.remaining == 0 && !r.verifier.Verified() {
		return 0, errDamaged
	}
	return n, err
}

// watchedReader tells a failure of the node's stream from one of the store.
type watchedReader struct {
	from     io.Reader
	bytes    int64
	isBroken bool
}

// Read implements io.Reader.
func (r *watchedReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	r.bytes += int64(n)
	r.isBroken = err != nil && err != io.EOF
	return n, err
}
