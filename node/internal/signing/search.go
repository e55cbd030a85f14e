package signing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// limits bound the work that the attachments of one image can cause.
type limits struct {
	maxFiles    int           // of manifests, and of the signed files in them
	maxFileSize int64         // in bytes
	maxBytes    int64         // of all manifests, and of all signed files
	timeout     time.Duration // of a search; one read may take half of it, so that it cannot hide the other files
	slots       chan struct{} // a semaphore for searches
}

func (l limits) String() string {
	return fmt.Sprintf("%d files, %s each and %s in total", l.maxFiles, admin.FormatSize(l.maxFileSize), admin.FormatSize(l.maxBytes))
}

// transaction is what becomes visible together with a tag; see api.Verifier.
type transaction struct {
	tags      []metadata.TagTarget
	added     []oci.Manifest
	loadAdded oci.ManifestLoader
}

// search looks for the claims about one image.
type search struct {
	cfg     Config
	limits  limits
	pending transaction
	repo    string
	image   digest.Digest

	claims      []claim
	filesRead   int
	isTruncated bool  // a limit has kept something from being read
	errUnread   error // the first failure to read something
}

// run collects the claims of signers until isEnough is true after one of them. Small files go first, since
// signatures are small and SBOMs are large.
func (s *search) run(ctx context.Context, signers []*signer, isEnough func(claim) bool) {
	ctx, cancel := context.WithTimeout(ctx, s.limits.timeout)
	defer cancel()
	defer func() { s.noteFailure(ctx.Err()) }()
	select {
	case s.limits.slots <- struct{}{}:
		defer func() { <-s.limits.slots }()
	case <-ctx.Done():
		return
	}
	files := s.listFiles(ctx)
	remaining := s.limits.maxBytes
	slices.SortStableFunc(files, func(a, b signedFile) int { return cmp.Compare(a.size, b.size) })
	for i, f := range files {
		if i == s.limits.maxFiles || f.size > min(remaining, s.limits.maxFileSize) {
			s.isTruncated = true
			return
		}
		content, err := s.readBlob(ctx, f.digest)
		remaining -= int64(len(content))
		if err != nil {
			s.noteFailure(err)
			continue
		}
		s.filesRead++
		for _, c := range f.verify(ctx, content, s.image, signers) {
			s.claims = append(s.claims, c)
			if isEnough(c) {
				return
			}
		}
	}
}

func (s *search) noteFailure(err error) { s.errUnread = cmp.Or(s.errUnread, err) }

func (s *search) readBlob(ctx context.Context, d digest.Digest) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.limits.timeout/2)
	defer cancel()
	content, err := s.cfg.ReadBlob(ctx, d)
	if err == nil && d.Algorithm().FromBytes(content) != d {
		err = fmt.Errorf("the copy of %s is damaged", d)
	}
	return content, err
}

// listAttachments returns the manifests that are attached to the image, or that the transaction attaches.
func (s *search) listAttachments() []digest.Digest {
	attached, err := s.cfg.Catalog.Attachments(s.repo, s.image)
	s.noteFailure(err)
	for _, m := range s.pending.added {
		if m.Subject != nil && m.Subject.Digest == s.image {
			attached = append(attached, m.Digest)
		}
	}
	names := oci.AttachmentTags(s.image)
	for _, t := range s.pending.tags {
		if t.Repo == s.repo && slices.Contains(names, t.Tag) {
			attached = append(attached, t.Digest)
		}
	}
	slices.Sort(attached)
	return slices.Compact(attached)
}

// listFiles returns the signed files of all attachments.
func (s *search) listFiles(ctx context.Context) (files []signedFile) {
	remaining := s.limits.maxBytes
	for i, d := range s.listAttachments() {
		s.isTruncated = i == s.limits.maxFiles || remaining <= 0
		if s.isTruncated || ctx.Err() != nil {
			break
		}
		load := metadata.NewLoader(s.cfg.Catalog, s.repo, s.readBlob)
		isAdded := slices.ContainsFunc(s.pending.added, func(m oci.Manifest) bool { return m.Digest == d })
		if isAdded {
			load = s.pending.loadAdded
		}
		_, body, err := load(ctx, d)
		remaining -= int64(len(body))
		if !oci.IsManifestUnknown(err) {
			s.noteFailure(err)
		}
		for _, f := range listSignedFiles(body) {
			// The bytes of a deleted blob stay on disk for a while, but it no longer counts.
			switch link, err := s.cfg.Catalog.BlobHere(s.repo, f.digest); {
			case err == nil:
				f.size = link.Size
				files = append(files, f)
			case isAdded || s.cfg.IsMirrored(s.repo): // the link comes with the transaction; cached blobs have none
				files = append(files, f)
			case !errors.Is(err, oci.ErrBlobUnknown):
				s.noteFailure(err)
			}
		}
	}
	return files
}
