package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/flotilla-registry/flotilla/internal/bulk"
)

// bucketStore is a Store in an S3 bucket. It needs listings that show each finished write, but no conditional
// writes, which some servers ignore.
type bucketStore struct {
	client *minio.Core
	bucket string
	prefix string // "", or ends with a slash
	warn   func(text string)
	retry  *retryRule
	budget bulk.Budget

	encryption   Encryption // only for requests that begin an object; Amazon refuses its headers on all others
	warnings     bucketWarnings
	wording      messageTerms
	isConfigured bool // see BucketOptions

	lease      *bucketLease     // nil without the lock
	isUnlocked bool             // see runUnlocked
	unfinished *multipartUpload // the upload that the next put of the same name continues, or nil
}

func (s *bucketStore) String() string {
	return strings.TrimSuffix(bucketScheme+s.bucket+"/"+s.prefix, "/")
}

func (s *bucketStore) transfers() bulk.Budget { return s.budget }

func (s *bucketStore) messageTerms() messageTerms { return s.wording }

// withTimeouts returns a store for reading that repeats failed requests for retry, and does not warn of them.
func (s *bucketStore) withTimeouts(retry, silence time.Duration) *bucketStore {
	other := &bucketStore{client: s.client, bucket: s.bucket, prefix: s.prefix, wording: s.wording, isConfigured: s.isConfigured}
	other.wording.timeoutFlag = ""
	other.retry = newRetryRule(retry, func(error) {})
	other.retry.minSilence = silence
	return other
}

// listObjects yields the objects below folder, with keys that are relative to the store. After a failure it
// continues behind the last one.
func (s *bucketStore) listObjects(ctx context.Context, folder string) iter.Seq2[minio.ObjectInfo, error] {
	return func(yield func(minio.ObjectInfo, error) bool) {
		options := minio.ListObjectsOptions{Prefix: s.prefix + folder, Recursive: true}
		tries := attempts{rule: s.retry}
		err := tries.send(ctx, func(ctx context.Context) error {
			for object := range s.client.ListObjectsIter(ctx, s.bucket, options) {
				if object.Err != nil {
					return object.Err
				}
				if object.Key > options.StartAfter {
					tries.noteProgress()
				}
				options.StartAfter = object.Key
				object.Key = strings.TrimPrefix(object.Key, s.prefix)
				if object.Key != folder && !yield(object, nil) { // consoles create an object for a folder
					return nil
				}
			}
			return context.Cause(ctx) // the library ends a cancelled listing as if it were complete
		})
		if err != nil {
			yield(minio.ObjectInfo{}, s.explainError("list", folder, err))
		}
	}
}

func (s *bucketStore) list(ctx context.Context, folder string) iter.Seq2[storedFile, error] {
	return func(yield func(storedFile, error) bool) {
		for object, err := range s.listObjects(ctx, folder) {
			if !yield(storedFile{name: object.Key, size: object.Size, modified: object.LastModified, isArchived: isArchiveClass(object.StorageClass)}, err) {
				return
			}
		}
	}
}

// isArchiveClass reports whether objects of a storage class must be thawed before they can be read. GLACIER_IR and
// Google's ARCHIVE need not.
func isArchiveClass(class string) bool { return class == "GLACIER" || class == "DEEP_ARCHIVE" }

func (s *bucketStore) open(ctx context.Context, name string) (io.ReadCloser, int64, error) {
	object, err := s.openAt(ctx, name, 0)
	if err != nil {
		return nil, 0, err
	}
	return object, object.size, nil
}

var errRangeRefused = errors.New("the server refuses the requested range")

// openAt returns an object from the byte at off.
func (s *bucketStore) openAt(ctx context.Context, name string, off int64) (*resumingReader, error) {
	var options minio.GetObjectOptions
	if off > 0 {
		options.Set("Range", fmt.Sprintf("bytes=%d-", off))
	}
	var body io.ReadCloser
	var info minio.ObjectInfo
	var header http.Header
	err := s.retry.send(ctx, func(ctx context.Context) (err error) {
		body, info, header, err = s.client.GetObject(ctx, s.bucket, s.prefix+name, options)
		return err
	})
	switch {
	case s.isConfigured && isBare404(err): // it must not pass as proof that an object is gone
		return nil, s.explainError("read", name, errBare404)
	case responseOf(err).Code == minio.NoSuchKey:
		return nil, fmt.Errorf("%s/%s: %w", s, name, fs.ErrNotExist)
	case responseOf(err).StatusCode == http.StatusRequestedRangeNotSatisfiable:
		return nil, errRangeRefused
	case err != nil:
		return nil, s.explainError("read", name, err)
	case name == markerFile && strings.HasPrefix(info.ContentType, "text/html"): // a web console answers every path with its page
		err = errWebPage
	case off > 0 && !startsAt(header, off):
		err = errors.New("the server ignores the header Range")
	}
	if err != nil {
		_ = body.Close()
		return nil, s.explainError("read", name, err)
	}

	size := parseObjectSize(header, info.Size)
	if size < 0 {
		size = s.statObject(ctx, name)
	}
	return &resumingReader{
		ReadCloser: body, ctx: ctx, store: s, name: name, offset: off, size: size,
		header: header, tries: attempts{rule: s.retry},
	}, nil
}

// parseObjectSize returns the size of the whole object, or -1. length is that of the response, which a proxy may omit, and
// which may be less than was asked for.
func parseObjectSize(header http.Header, length int64) int64 {
	_, total, isRange := strings.Cut(header.Get("Content-Range"), "/")
	if !isRange {
		return length
	}
	size, err := strconv.ParseInt(total, 10, 64)
	if err != nil {
		return -1
	}
	return size
}

// statObject returns the size of an object, or -1 if the server does not state it.
func (s *bucketStore) statObject(ctx context.Context, name string) int64 {
	var info minio.ObjectInfo
	err := s.retry.send(ctx, func(ctx context.Context) (err error) {
		info, err = s.client.StatObject(ctx, s.bucket, s.prefix+name, minio.StatObjectOptions{})
		return err
	})
	if err != nil {
		return -1
	}
	return info.Size
}

func startsAt(header http.Header, off int64) bool {
	return strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", off))
}

// resumingReader reads an object, and asks for the rest when its connection breaks.
type resumingReader struct {
	io.ReadCloser
	ctx          context.Context // of the download
	store        *bucketStore
	name         string
	offset, size int64       // size is -1 if the server does not state it
	header       http.Header // of the first response
	tries        attempts
	err          error // ends the download
}

// Read implements io.Reader.
func (r *resumingReader) Read(p []byte) (n int, err error) {
	for n == 0 && r.err == nil && len(p) > 0 {
		began := time.Now()
		n, err = r.ReadCloser.Read(p)
		r.offset += int64(n)
		if n > 0 {
			r.tries.noteProgress()
		}
		if err == io.EOF && r.offset < r.size { // a body without a length ends early without an error
			err = brokenBodyError{io.ErrUnexpectedEOF}
		}
		if err == io.EOF || (err != nil && r.offset == r.size) {
			r.err = io.EOF
		} else if err != nil {
			r.err = r.store.explainError("read", r.name, r.resume(began, err))
		}
	}
	return n, r.err
}

// resume replaces the body, whose Read began at began and failed with cause.
func (r *resumingReader) resume(began time.Time, cause error) error {
	if err := r.tries.pauseAfter(r.ctx, began, cause); err != nil {
		return err
	}
	var options minio.GetObjectOptions
	options.Set("Range", fmt.Sprintf("bytes=%d-", r.offset))
	return r.tries.send(r.ctx, func(ctx context.Context) error {
		rest, info, header, err := r.store.client.GetObject(ctx, r.store.bucket, r.store.prefix+r.name, options)
		if err != nil {
			return err
		}
		_ = r.Close()
		r.ReadCloser = rest
		isSameObject := r.size >= 0 && parseObjectSize(header, info.Size) == r.size
		if !isSameObject || (r.offset > 0 && !startsAt(header, r.offset)) {
			return errors.New("the download was interrupted, and the server cannot resume it")
		}
		return nil
	})
}

// delete gives up before the lease can expire, because the next holder may rely on the file.
func (s *bucketStore) delete(ctx context.Context, name string) error {
	s.warnIfVersioned()
	return s.runWhileLocked(ctx, func(ctx context.Context) error { return s.deleteObject(ctx, name) })
}

func (s *bucketStore) deleteObject(ctx context.Context, name string) error {
	err := s.retry.send(ctx, func(ctx context.Context) error {
		return s.client.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{})
	})
	if responseOf(err).Code == minio.NoSuchKey {
		return nil
	}
	return s.explainError("delete", name, err)
}
