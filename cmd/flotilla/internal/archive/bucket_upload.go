package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"io"
	"strings"
	"sync"

	"github.com/minio/minio-go/v7"
	"github.com/opencontainers/go-digest"
)

// The limits of S3. Parts are as small as they allow: several are in memory, and the node waits while they are sent.
const (
	minPartSize = 5 << 20
	maxParts    = 10_000
)

// multipartUpload is an object that is being sent in parts.
type multipartUpload struct {
	name, id string

	mu    sync.Mutex
	parts map[int]sentPart // by number
}

type sentPart struct {
	content digest.Digest
	etag    string
}

func (u *multipartUpload) findPart(number int) sentPart {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.parts[number]
}

func (u *multipartUpload) recordPart(number int, part sentPart) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.parts[number] = part
}

// put reads each part before it sends it. So a request can be repeated, and no object appears if content fails.
func (s *bucketStore) put(ctx context.Context, name string, size int64, content io.Reader) error {
	if size > minPartSize {
		return s.putInParts(ctx, name, size, content)
	}
	body, err := readBody(content, size)
	if err != nil {
		return err
	}
	return s.publish(ctx, name, func(ctx context.Context) error { return s.putObject(ctx, name, body) })
}

// readBody returns size bytes of content. It does not copy those of a buffer, which the budget counts only once.
func readBody(content io.Reader, size int64) ([]byte, error) {
	if buffer, isBuffer := content.(*bytes.Buffer); isBuffer && int64(buffer.Len()) == size {
		return buffer.Bytes(), nil
	}
	body := make([]byte, size)
	_, err := io.ReadFull(content, body)
	return body, err
}

// publish runs the request that makes an object appear. It lets only a blob outlast the lease: that is named after its
// content, so it cannot harm the next holder.
func (s *bucketStore) publish(ctx context.Context, name string, request func(context.Context) error) error {
	if strings.HasPrefix(name, blobsDir+"/") {
		return request(ctx)
	}
	return s.runWhileLocked(ctx, request)
}

// putObject signs the body as a whole, because not all servers decode the library's signed chunks.
func (s *bucketStore) putObject(ctx context.Context, name string, body []byte) error {
	contentMD5 := computeContentMD5(body)
	contentSHA256 := digest.FromBytes(body).Encoded()
	err := s.retry.send(ctx, func(ctx context.Context) error {
		answer, err := s.client.PutObject(ctx, s.bucket, s.prefix+name, bytes.NewReader(body), int64(len(body)),
			contentMD5, contentSHA256, minio.PutObjectOptions{DisableContentSha256: true, ServerSideEncryption: s.encryption})
		if err == nil {
			s.inspectWrite(ctx, name, answer)
		}
		return err
	})
	return s.explainError("write", name, err)
}

// computeContentMD5 returns the checksum that a bucket with Object Lock requires.
func computeContentMD5(body []byte) string {
	sum := md5.Sum(body)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// putInParts leaves the upload in s.unfinished after an error. Over a slow link the node's stream may break during
// each part, and a large blob arrives only because the next call skips the parts that were sent.
func (s *bucketStore) putInParts(ctx context.Context, name string, size int64, content io.Reader) error {
	if err := s.beginUpload(ctx, name); err != nil {
		return err
	}
	upload := s.unfinished
	partSize := max(minPartSize, (size+maxParts-1)/maxParts)
	count := 0
	group := s.budget.NewGroup(ctx)
	for remaining := size; remaining > 0; remaining -= partSize {
		count++
		number := count
		err := group.ReadAndStart(content, min(remaining, partSize), func(ctx context.Context, body []byte) error {
			return s.putPart(ctx, upload, number, body)
		})
		if err != nil {
			return cmp.Or(group.Wait(), err)
		}
	}
	if err := group.Wait(); err != nil {
		return err
	}
	if err := s.publish(ctx, name, func(ctx context.Context) error { return s.completeUpload(ctx, upload, count, size) }); err != nil {
		return err
	}
	s.unfinished = nil
	return nil
}

// completeUpload joins the first count parts, which have size bytes together.
func (s *bucketStore) completeUpload(ctx context.Context, upload *multipartUpload, count int, size int64) error {
	var parts []minio.CompletePart
	for number := 1; number <= count; number++ {
		parts = append(parts, minio.CompletePart{PartNumber: number, ETag: upload.findPart(number).etag})
	}
	err := s.retry.send(ctx, func(ctx context.Context) error {
		answer, err := s.client.CompleteMultipartUpload(ctx, s.bucket, s.prefix+upload.name, upload.id, parts, minio.PutObjectOptions{})
		if err == nil {
			s.inspectWrite(ctx, upload.name, answer)
		}
		return err
	})
	if responseOf(err).Code == minio.NoSuchUpload && s.statObject(ctx, upload.name) == size {
		return nil // an earlier attempt completed the upload, and its answer was lost or late
	}
	return s.explainError("write", upload.name, err)
}

// beginUpload makes s.unfinished an upload of name.
func (s *bucketStore) beginUpload(ctx context.Context, name string) error {
	if s.unfinished != nil && s.unfinished.name == name {
		return nil
	}
	s.abortUnfinished(ctx)
	var id string
	err := s.retry.send(ctx, func(ctx context.Context) (err error) {
		id, err = s.client.NewMultipartUpload(ctx, s.bucket, s.prefix+name, minio.PutObjectOptions{ServerSideEncryption: s.encryption})
		if err == nil && id == "" { // the library takes an error with the status 200 for a result
			return minio.ErrorResponse{Code: "InternalError", Message: "the server named no ID for the upload"}
		}
		return err
	})
	if err == nil {
		s.unfinished = &multipartUpload{name: name, id: id, parts: map[int]sentPart{}}
	}
	return s.explainError("write", name, err)
}

// putPart sends a part, unless the server has it with the same content.
func (s *bucketStore) putPart(ctx context.Context, upload *multipartUpload, number int, body []byte) error {
	content := digest.FromBytes(body)
	if upload.findPart(number).content == content {
		return nil
	}
	options := minio.PutObjectPartOptions{Md5Base64: computeContentMD5(body), Sha256Hex: content.Encoded(), DisableContentSha256: true}
	err := s.retry.send(ctx, func(ctx context.Context) error {
		sent, err := s.client.PutObjectPart(ctx, s.bucket, s.prefix+upload.name, upload.id, number,
			bytes.NewReader(body), int64(len(body)), options)
		if err == nil {
			upload.recordPart(number, sentPart{content, sent.ETag})
		}
		return err
	})
	return s.explainError("write", upload.name, err)
}

// abortUnfinished makes one attempt and ignores a failure, because the next backup calls abortBrokenUploads.
func (s *bucketStore) abortUnfinished(ctx context.Context) {
	if s.unfinished != nil {
		_ = s.client.AbortMultipartUpload(ctx, s.bucket, s.prefix+s.unfinished.name, s.unfinished.id)
		s.unfinished = nil
	}
}

// abortBrokenUploads frees the parts of interrupted backups, which no listing of objects shows. The caller holds the lock.
// MinIO lists uploads only by their exact name, so none is found there; it removes them itself.
func (s *bucketStore) abortBrokenUploads(ctx context.Context) error {
	if err := s.abortUploadsBelow(ctx, blobsDir+"/"); err != nil {
		return err
	}
	return s.abortUploadsBelow(ctx, snapshotsDir+"/")
}

// abortUploadsBelow descends folder by folder, because rclone's server lists nothing for the library's empty delimiter.
func (s *bucketStore) abortUploadsBelow(ctx context.Context, folder string) error {
	prefix := s.prefix + folder
	for page := (minio.ListMultipartUploadsResult{IsTruncated: true}); page.IsTruncated; {
		previous := page
		err := s.retry.send(ctx, func(ctx context.Context) (err error) {
			page, err = s.client.ListMultipartUploads(ctx, s.bucket, prefix, previous.NextKeyMarker, previous.NextUploadIDMarker, "/", 1000)
			return err
		})
		if err != nil && responseOf(err).Code != minio.NoSuchUpload { // rclone's answer for an empty list
			return s.explainError("list the uploads in", folder, err)
		}
		for _, upload := range page.Uploads {
			if !strings.HasPrefix(upload.Key, prefix) { // the lock covers no other upload, whatever the server lists
				continue
			}
			err := s.retry.send(ctx, func(ctx context.Context) error {
				return s.client.AbortMultipartUpload(ctx, s.bucket, upload.Key, upload.UploadID)
			})
			if err != nil && responseOf(err).Code != minio.NoSuchUpload { // the answer to an earlier attempt was lost
				return s.explainError("abort an upload in", folder, err)
			}
		}
		for _, common := range page.CommonPrefixes {
			if child, isBelow := strings.CutPrefix(common.Prefix, prefix); isBelow && child != "" {
				if err := s.abortUploadsBelow(ctx, folder+child); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
