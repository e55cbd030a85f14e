package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
)

// blobLister lists the blobs of a snapshot in the order of their digests; metadata.Backup
// implements it.
type blobLister interface {
	Wanted(after digest.Digest, n int) ([]metadata.Want, error)
}

// allBlobs yields every blob of the snapshot. It ends after an error.
func allBlobs(snapshot blobLister) iter.Seq2[metadata.Want, error] {
	return func(yield func(metadata.Want, error) bool) {
		for after := digest.Digest(""); ; {
			page, err := snapshot.Wanted(after, batchSize)
			if err != nil {
				yield(metadata.Want{}, err)
			}
			if err != nil || len(page) == 0 {
				return
			}
			for _, blob := range page {
				if !yield(blob, nil) {
					return
				}
			}
			after = page[len(page)-1].Digest
		}
	}
}

// matchKnownBlobs reports, for each blob of the snapshot in order, whether the client's list known has it
// with the right size. Both lists are sorted and are merged as they are read, so the client's list is never
// held in memory. The result omits the blobs that sort after the last entry of known.
func matchKnownBlobs(snapshot blobLister, known io.Reader) (isKnown []bool, _ error) {
	lines := bufio.NewScanner(known)
	var d, size string // the first line of known that does not sort before the current blob
	for blob, err := range allBlobs(snapshot) {
		if err != nil {
			return nil, err
		}
		for d < blob.Digest.String() && lines.Scan() {
			d, size, _ = strings.Cut(lines.Text(), " ")
		}
		if d < blob.Digest.String() {
			break
		}
		isKnown = append(isKnown, d == blob.Digest.String() && size == strconv.FormatInt(blob.Size, 10))
	}
	for lines.Scan() { // an unread rest would make the server close the connection early
	}
	if err := lines.Err(); err != nil {
		return nil, oci.ErrUnsupported.Because("the list of blobs to omit is incomplete or malformed").Wrap(err)
	}
	return isKnown, nil
}

// lossChecker is a blobLister that also marks the blobs that status reports as lost. The metadata
// records a loss only at a later reconcile pass.
type lossChecker struct {
	blobLister
	check func([]digest.Digest) (map[digest.Digest]census.Availability, error)
}

// Wanted implements blobLister. A blob counts as lost only if no member is down and all deny having
// it. They are asked twice, because one round can miss a blob that moves between two of them.
func (l lossChecker) Wanted(after digest.Digest, n int) ([]metadata.Want, error) {
	page, err := l.blobLister.Wanted(after, n)
	if err != nil {
		return nil, err
	}
	var lost []digest.Digest
	for _, blob := range page {
		lost = append(lost, blob.Digest)
	}
	for range 2 {
		found, err := l.check(lost)
		if err != nil {
			return nil, err
		}
		lost = slices.DeleteFunc(lost, func(d digest.Digest) bool { return found[d] != census.Lost })
	}
	for i := range page {
		page[i].Lost = page[i].Lost || slices.Contains(lost, page[i].Digest)
	}
	return page, nil
}

// listBlobs returns a lister for the blobs of the snapshot. It also flags blobs that the census finds lost
// but the metadata does not mark yet, provided that the archive can report missing blobs and the list of
// members is current.
func (w *archiveWriter) listBlobs(ctx context.Context) blobLister {
	if !w.isBestEffort || w.report.Stale || w.cfg.Census.Summarize(ctx).Lost == 0 {
		return w.snapshot
	}
	return lossChecker{w.snapshot, func(ds []digest.Digest) (map[digest.Digest]census.Availability, error) {
		return w.cfg.Census.Check(ctx, ds)
	}}
}

func (w *archiveWriter) writeBlobs(ctx context.Context) error {
	unheld, err := w.findUnheldLastCopies(ctx)
	if err != nil {
		return err
	}

	var listErr error
	blobsToWrite := func(yield func(metadata.Want) bool) {
		position := -1
		for blob, err := range allBlobs(withLastCopies{w.listBlobs(ctx), w.lastCopies}) {
			progress.SetDigest(ctx, blob.Digest)
			whyMissing, isUnheld := unheld[blob.Digest]
			position++
			switch {
			case err != nil:
				listErr = err
			case position < len(w.isKnown) && w.isKnown[position]:
			case blob.Lost, whyMissing == errLostInBucket:
				w.report.Lost++
			case isUnheld && whyMissing == nil:
			case !yield(blob):
				return
			}
		}
	}

	sourceOf := func(blob metadata.Want) bulk.Source {
		if unheld[blob.Digest] != nil {
			return bulk.Source{}
		}
		return bulk.Source{Size: blob.Size, Open: func(ctx context.Context) (io.ReadCloser, error) {
			source, _, err := openWithStallTimeout(ctx, w.cfg, blob.Digest)
			return source, err
		}}
	}

	err = bulk.ReadAhead(ctx, blobsToWrite, sourceOf, func(blob metadata.Want, body []byte) error {
		d := blob.Digest
		progress.Advance(ctx)
		switch {
		case unheld[d] != nil:
			return w.reportMissing(ctx, d, unheld[d])
		case body != nil && d.Algorithm().FromBytes(body) == d:
			return w.writeEntry(blobEntryName(d), int64(len(body)), bytes.NewReader(body))
		}
		return w.writeBlob(ctx, d)
	})
	return cmp.Or(err, listErr)
}

func blobEntryName(d digest.Digest) string {
	return admin.BackupBlobsPrefix + string(d.Algorithm()) + "/" + d.Encoded()
}

// writeBlob writes the entry of d, or reports d as missing. An entry that fails halfway is padded
// with zeros, because its header has announced a size. Its digest then shows that it is damaged.
func (w *archiveWriter) writeBlob(ctx context.Context, d digest.Digest) error {
	source, size, err := openWithStallTimeout(ctx, w.cfg, d)
	if err != nil {
		if errors.Is(err, oci.ErrBlobUnknown) && w.isUnreferenced(ctx, d) {
			w.cfg.Log.Info("a blob was deleted while the backup ran: no name refers to it any more", "digest", d)
			return nil
		}
		return w.reportMissing(ctx, d, err)
	}
	defer source.Close()
	if err := w.tar.WriteHeader(newHeader(blobEntryName(d), size)); err != nil {
		return err
	}
	verifier := d.Verifier() // a restore would refuse the whole backup for one damaged blob
	written, err := io.CopyN(io.MultiWriter(w.tar, verifier), source, size)
	switch {
	case err != nil && source.readErr == nil: // the client has failed, not the source
		return err
	case err == nil && verifier.Verified():
		return nil
	case err == nil:
		err = oci.ErrUnavailable.Because("this node's copy of %s was damaged: repeat the backup, which then takes another copy", d).Wrap(w.cfg.Disk.Check(ctx, d))
	}
	if err := w.reportMissing(ctx, d, err); err != nil {
		return err
	}
	_, err = io.CopyN(w.tar, zeroReader{}, size-written)
	return err
}

// isUnreferenced reports whether the current metadata proves that no link and no manifest references d. A deleted
// image may still hold it, but deleting a broken image must let the backup succeed.
func (w *archiveWriter) isUnreferenced(ctx context.Context, d digest.Digest) bool {
	if w.report.Stale || w.cfg.Catalog.Sync(ctx) != nil {
		return false
	}
	repos, err := w.cfg.Catalog.Linking(d, "", 1)
	isUsed := len(repos) > 0
	return err == nil && w.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		return view.VisitManifestsUsing(d, func(string, digest.Digest) (bool, error) {
			isUsed = true
			return false, nil
		})
	}) == nil && !isUsed
}

// reportMissing adds d to the report. It returns an error if the backup must end instead.
func (w *archiveWriter) reportMissing(ctx context.Context, d digest.Digest, cause error) error {
	if !w.isBestEffort || ctx.Err() != nil {
		return fmt.Errorf("%s: %w", d, cause)
	}
	w.report.MissingTotal++
	if len(w.report.Missing) == admin.MaxMissingBlobs {
		return nil
	}
	w.cfg.Log.Warn("a blob is missing from the backup", "digest", d, "error", cause)
	missing := admin.MissingBlob{Digest: d, Reason: "the node could not read it; see its log"}
	if known := (*oci.Error)(nil); errors.Is(cause, oci.ErrBlobUnknown) {
		missing.Reason = "no member has it"
	} else if errors.As(cause, &known) { // other errors may name paths and addresses
		missing.Reason = known.Message
	}
	if repos, _ := w.cfg.Catalog.Linking(d, "", 1); len(repos) > 0 { // only a hint for the operator
		missing.Repository = repos[0]
	}
	w.report.Missing = append(w.report.Missing, missing)
	return nil
}

// blobSource reads a blob, and fails when it stalls. A pull waits minutes for a source to return,
// which a backup cannot afford for each blob. Time between reads does not count, so a slow client
// causes no timeout.
type blobSource struct {
	content io.ReadCloser
	timeout time.Duration
	stalled *time.Timer // cancels the context of content; runs only while a call waits
	cancel  context.CancelCauseFunc
	cause   func() error // why the context of content has ended, or nil
	readErr error        // the error of the last Read, including io.EOF
}

func openWithStallTimeout(ctx context.Context, cfg Config, d digest.Digest) (_ *blobSource, size int64, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	s := &blobSource{timeout: cfg.StallTimeout, cancel: cancel, cause: func() error { return context.Cause(ctx) }}
	s.stalled = time.AfterFunc(s.timeout, func() { cancel(oci.ErrUnavailable.Because("no member sent a byte of it for %s", s.timeout)) })
	s.content, size, err = cfg.Blobs.OpenUncached(ctx, d)
	if err = s.stopStallTimer(err); err != nil {
		cancel(nil)
		return nil, 0, err
	}
	return s, size, nil
}

// stopStallTimer stops the stall timer after a call that returned err. It returns err, or the cause of the
// cancellation if the call failed and was cancelled, as after a stall.
func (s *blobSource) stopStallTimer(err error) error {
	s.stalled.Stop()
	if cause := s.cause(); err != nil && cause != nil {
		return cause
	}
	return err
}

// Read implements io.Reader.
func (s *blobSource) Read(p []byte) (int, error) {
	s.stalled.Reset(s.timeout)
	n, err := s.content.Read(p)
	s.readErr = s.stopStallTimer(err)
	return n, s.readErr
}

// Close implements io.Closer.
func (s *blobSource) Close() error {
	defer s.cancel(nil)
	return s.content.Close()
}

// zeroReader is an endless stream of zeros.
type zeroReader struct{}

// Read implements io.Reader.
func (zeroReader) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}
