package archive

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
)

// bucketStore is a Store in an S3 bucket. It needs listings that show each finished write, but no conditional
// writes, which some servers ignore.
type bucketStore struct {
	client *minio.Core
	bucket string
	prefix string // "", or ends with a slash
	warn   func(text string)

	lease      *bucketLease     // nil without the lock
	unfinished *multipartUpload // the upload that the next put of the same name continues, or nil
}

func (s *bucketStore) String() string {
	return strings.TrimSuffix(bucketScheme+s.bucket+"/"+s.prefix, "/")
}

// listObjects yields the objects below folder, with keys that are relative to the store.
func (s *bucketStore) listObjects(ctx context.Context, folder string) iter.Seq2[minio.ObjectInfo, error] {
	return func(yield func(minio.ObjectInfo, error) bool) {
		for object := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: s.prefix + folder, Recursive: true}) {
			if object.Err != nil {
				yield(object, s.explainError("list", folder, object.Err))
				return
			}
			object.Key = strings.TrimPrefix(object.Key, s.prefix)
			if object.Key != folder && !yield(object, nil) { // consoles create an object for a folder
				return
			}
		}
		if ctx.Err() != nil { // the library ends a cancelled listing as if it were complete
			yield(minio.ObjectInfo{}, context.Cause(ctx))
		}
	}
}

func (s *bucketStore) list(ctx context.Context, folder string) iter.Seq2[storedFile, error] {
	return func(yield func(storedFile, error) bool) {
		for object, err := range s.listObjects(ctx, folder) {
			if !yield(storedFile{object.Key, object.Size}, err) {
				return
			}
		}
	}
}

func (s *bucketStore) open(ctx context.Context, name string) (io.ReadCloser, int64, error) {
	body, info, _, err := s.client.GetObject(ctx, s.bucket, s.prefix+name, minio.GetObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, 0, fmt.Errorf("%s/%s: %w", s, name, fs.ErrNotExist)
	}
	if err != nil {
		return nil, 0, s.explainError("read", name, err)
	}
	if name == markerFile && strings.HasPrefix(info.ContentType, "text/html") { // a web console answers every path with its page
		_ = body.Close()
		return nil, 0, s.explainError("read", name, errWebPage)
	}
	openAt := func(offset int64) (io.ReadCloser, error) {
		var options minio.GetObjectOptions
		options.Set("Range", fmt.Sprintf("bytes=%d-", offset))
		rest, restInfo, _, err := s.client.GetObject(ctx, s.bucket, s.prefix+name, options)
		if err == nil && restInfo.Size != info.Size-offset {
			return nil, errors.Join(errors.New("the download broke off, and the server cannot resume it"), rest.Close())
		}
		return rest, err
	}
	return &resumingReader{ReadCloser: body, store: s, name: name, openAt: openAt}, info.Size, nil
}

// resumingReader reads an object, and asks for the rest when its connection breaks.
type resumingReader struct {
	io.ReadCloser
	store  *bucketStore
	name   string
	openAt func(offset int64) (io.ReadCloser, error)
	offset int64
}

// Read implements io.Reader.
func (r *resumingReader) Read(p []byte) (int, error) {
	for attempt := 1; ; attempt++ {
		n, err := r.ReadCloser.Read(p)
		r.offset += int64(n)
		switch {
		case err == nil || err == io.EOF:
			return n, err
		case attempt == maxAttempts:
			return n, r.store.explainError("read", r.name, err)
		}
		rest, err := r.openAt(r.offset)
		if err != nil {
			return n, r.store.explainError("read", r.name, err)
		}
		_ = r.Close()
		r.ReadCloser = rest
		if n > 0 {
			return n, nil
		}
	}
}

// delete gives up before the lease can expire, because the next holder may rely on the file.
func (s *bucketStore) delete(ctx context.Context, name string) error {
	return s.lease.runWhileHeld(ctx, func(ctx context.Context) error { return s.deleteObject(ctx, name) })
}

func (s *bucketStore) deleteObject(ctx context.Context, name string) error {
	err := s.client.RemoveObject(ctx, s.bucket, s.prefix+name, minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil
	}
	return s.explainError("delete", name, err)
}

var errWebPage = errors.New("the server answered with a web page")

// requestError is a failed request to a bucket, which says nothing about the files in it. It does not wrap its
// cause, so that a broken connection cannot pass for a truncated or absent file.
type requestError struct{ text string }

// Error implements error.
func (e requestError) Error() string { return e.text }

// explainError returns nil for nil, and otherwise a requestError with advice.
func (s *bucketStore) explainError(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	reason := err.Error()
	if response := minio.ToErrorResponse(err); response.StatusCode != 0 {
		reason = fmt.Sprintf("the server answered %d %.300q", response.StatusCode, response.Code+": "+reason)
	}
	advice := cmp.Or(suggestRemedy(verb, err), "check the server at "+s.client.EndpointURL().Host+", and repeat the command")
	return requestError{fmt.Sprintf("%s %s/%s: %s; %s", verb, s, name, reason, advice)}
}

func suggestRemedy(verb string, err error) string {
	response := minio.ToErrorResponse(err)
	switch code := response.Code; {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return "name the server's certificate authority in AWS_CA_BUNDLE"
	case errors.Is(err, context.Canceled):
		return "repeat the command"
	case errors.Is(err, errWebPage), errors.As(err, new(*xml.SyntaxError)):
		return "check that AWS_ENDPOINT_URL names the server's S3 port, and not its web console"
	case response.StatusCode == http.StatusInsufficientStorage, strings.Contains(code, "Quota"):
		return "the bucket is full: raise its quota, or free space with a lower --keep and --with-blobs=false, and repeat the command"
	case response.StatusCode == http.StatusInternalServerError && verb == "write": // all that SeaweedFS says above a quota
		return "check the server's log, and whether the bucket or its disks are full, and repeat the command"
	case code == minio.NoSuchBucket:
		return "create the bucket, or check its name and AWS_ENDPOINT_URL"
	case code == "RequestTimeTooSkewed":
		return "correct this machine's clock"
	case code == "InvalidObjectState":
		return "bring the object back from its archive storage class"
	case code == minio.AuthorizationHeaderMalformed, response.StatusCode == http.StatusMovedPermanently:
		return "set AWS_REGION to the bucket's region"
	case response.StatusCode == http.StatusForbidden, response.StatusCode == http.StatusUnauthorized:
		return "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and the permissions and quota of the bucket"
	}
	return ""
}
