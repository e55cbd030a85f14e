package archive

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"io"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/opencontainers/go-digest"
)

// The limits of S3. Parts are as small as they allow: one part is in memory, and the node waits while it is sent.
const (
	minPartSize = 5 << 20
	maxParts    = 10_000
)

// multipartUpload is an object that is being sent in parts.
type multipartUpload struct {
	name, id string
	parts    map[int]sentPart // by number
}

type sentPart struct {
	content digest.Digest
	etag    string
}

// put lets only a blob outlast the lease: it is named after its content, so it cannot harm the next holder.
func (s *bucketStore) put(ctx context.Context, name string, size int64, content io.Reader) error {
	if strings.HasPrefix(name, blobsDir+"/") {
		return s.uploadContent(ctx, name, size, content)
	}
	return s.lease.runWhileHeld(ctx, func(ctx context.Context) error { return s.uploadContent(ctx, name, size, content) })
}

// uploadContent reads each part before it sends it. So a request can be repeated, and no object appears if content fails.
func (s *bucketStore) uploadContent(ctx context.Context, name string, size int64, content io.Reader) error {
	if size > minPartSize {
		return s.putInParts(ctx, name, size, content)
	}
	whole := make([]byte, size)
	if _, err := io.ReadFull(content, whole); err != nil {
		return err
	}
	return s.putObject(ctx, name, whole)
}

// putObject signs the body as a whole, because not all servers decode the library's signed chunks.
func (s *bucketStore) putObject(ctx context.Context, name string, body []byte) error {
	_, err := s.client.PutObject(ctx, s.bucket, s.prefix+name, bytes.NewReader(body), int64(len(body)),
		computeContentMD5(body), digest.FromBytes(body).Encoded(), minio.PutObjectOptions{DisableContentSha256: true})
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
	buffer := make([]byte, max(minPartSize, (size+maxParts-1)/maxParts))
	var parts []minio.CompletePart
	for remaining := size; remaining > 0; remaining -= int64(len(buffer)) {
		body := buffer[:min(remaining, int64(len(buffer)))]
		if _, err := io.ReadFull(content, body); err != nil {
			return err
		}
		part, err := s.putPart(ctx, s.unfinished, len(parts)+1, body)
		if err != nil {
			return s.explainError("write", name, err)
		}
		parts = append(parts, part)
	}
	_, err := s.client.CompleteMultipartUpload(ctx, s.bucket, s.prefix+name, s.unfinished.id, parts, minio.PutObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchUpload && s.hasObject(ctx, name, size) {
		err = nil // an earlier attempt completed the upload, and its answer was lost or late
	}
	if err == nil {
		s.unfinished = nil
	}
	return s.explainError("write", name, err)
}

func (s *bucketStore) hasObject(ctx context.Context, name string, size int64) bool {
	info, err := s.client.StatObject(ctx, s.bucket, s.prefix+name, minio.StatObjectOptions{})
	return err == nil && info.Size == size
}

// beginUpload makes s.unfinished an upload of name.
func (s *bucketStore) beginUpload(ctx context.Context, name string) error {
	if s.unfinished != nil && s.unfinished.name == name {
		return nil
	}
	s.abortUnfinished(ctx)
	id, err := s.client.NewMultipartUpload(ctx, s.bucket, s.prefix+name, minio.PutObjectOptions{})
	if err == nil {
		s.unfinished = &multipartUpload{name: name, id: id, parts: map[int]sentPart{}}
	}
	return s.explainError("write", name, err)
}

// putPart sends a part, unless the server has it with the same content.
func (s *bucketStore) putPart(ctx context.Context, upload *multipartUpload, number int, body []byte) (minio.CompletePart, error) {
	if content := digest.FromBytes(body); upload.parts[number].content != content {
		options := minio.PutObjectPartOptions{Md5Base64: computeContentMD5(body), Sha256Hex: content.Encoded(), DisableContentSha256: true}
		sent, err := s.client.PutObjectPart(ctx, s.bucket, s.prefix+upload.name, upload.id, number,
			bytes.NewReader(body), int64(len(body)), options)
		if err != nil {
			return minio.CompletePart{}, err
		}
		upload.parts[number] = sentPart{content, sent.ETag}
	}
	return minio.CompletePart{PartNumber: number, ETag: upload.parts[number].etag}, nil
}

// abortUnfinished ignores a failure, because the next backup calls abortBrokenUploads.
func (s *bucketStore) abortUnfinished(ctx context.Context) {
	if s.unfinished != nil {
		_ = s.client.AbortMultipartUpload(ctx, s.bucket, s.prefix+s.unfinished.name, s.unfinished.id)
		s.unfinished = nil
	}
}

// abortBrokenUploads frees the parts of interrupted backups, which no listing of objects shows. The caller holds the lock.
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
		var err error
		page, err = s.client.ListMultipartUploads(ctx, s.bucket, prefix, page.NextKeyMarker, page.NextUploadIDMarker, "/", 1000)
		if err != nil && minio.ToErrorResponse(err).Code != minio.NoSuchUpload { // rclone's answer for an empty list
			return s.explainError("list the uploads in", folder, err)
		}
		for _, upload := range page.Uploads {
			if !strings.HasPrefix(upload.Key, prefix) { // the lock covers no other upload, whatever the server lists
				continue
			}
			if err := s.client.AbortMultipartUpload(ctx, s.bucket, upload.Key, upload.UploadID); err != nil {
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
