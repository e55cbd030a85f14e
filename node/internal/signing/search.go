package signing

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"
	"golang.org/x/sync/semaphore"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxFileSize is the size of the largest signed file, in bytes, and of all large ones that a node verifies at a time.
	maxFileSize = 32 << 20
	// smallFileSize is the size up to which a file never waits for large ones.
	smallFileSize = 256 << 10
)

// limits bound the work that the attachments of one image can cause.
type limits struct {
	maxFiles       int                 // of manifests, and of the signed files in each pass
	maxNewestBytes int64               // of the signed files in the pass that begins with the newest
	maxBytes       int64               // of all manifests, and of the signed files in the pass that begins with the smallest
	timeout        time.Duration       // of a search; one read may take half of it, so that it cannot hide the other files
	slots          chan struct{}       // a semaphore for searches
	memory         *semaphore.Weighted // counts the bytes of the large files that are being verified
}

func (l limits) String() string {
	return fmt.Sprintf("%d files and %s", l.maxFiles, admin.FormatSize(l.maxNewestBytes))
}

// transaction is the content that becomes visible together with a tag; see api.Verifier.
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

	signers  []*signer
	cache    *lru.Cache[claimKey, []claim]   // the claims of signers in large files; may be nil
	isWanted func(predicateType string) bool // whether another claim of this type would help
	isEnough func(claim) bool                // called with each claim; true ends the search

	claims      []claim
	rejections  []rejection // of keyless signatures; cached files add none
	filesRead   int
	isDone      bool  // isEnough has returned true
	isTruncated bool  // a limit has kept something from being read, and nothing newer of its type was verified
	errUnread   error // the first failure to read something
}

// claimKey is all that the claims of given signers in an envelope depend on.
type claimKey struct {
	image, file digest.Digest
	proofs      digest.Digest // of the layerProofs
	isBundle    bool
}

// candidate is a signed file in a search.
type candidate struct {
	signedFile
	newerOfType       int // how many newer files declare the same type
	isRead, hasClaims bool
}

// run collects the claims of the signers, in two passes. The first reads the newest files of the wanted types. It
// relies on annotations, which nobody has signed, so the second reads the smallest of the remaining files.
func (s *search) run(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.limits.timeout)
	defer cancel()
	defer func() { s.noteFailure(ctx.Err()) }()
	select {
	case s.limits.slots <- struct{}{}:
		defer func() { <-s.limits.slots }()
	case <-ctx.Done():
		return
	}
	files := sortNewestOfEachTypeFirst(s.listFiles(ctx))
	s.readFiles(ctx, files, s.limits.maxNewestBytes, func(f *candidate) bool { return f.declaredType == "" || s.isWanted(f.declaredType) })
	bySize := slices.SortedStableFunc(slices.Values(files), func(a, b *candidate) int { return cmp.Compare(a.size, b.size) })
	s.readFiles(ctx, bySize, s.limits.maxBytes, func(f *candidate) bool { return !f.isRead })

	isVerified := map[string]bool{} // by declared type
	for _, f := range files {
		if f.hasClaims && f.declaredType != "" {
			isVerified[f.declaredType] = true
		}
		if !f.isRead && !isVerified[f.declaredType] {
			s.isTruncated = true
		}
	}
}

// sortNewestOfEachTypeFirst returns the newest file of each type, then the second newest of each, and so on. files
// begins with the one that was attached last, which decides among those of the same time.
func sortNewestOfEachTypeFirst(files []signedFile) (sorted []*candidate) {
	slices.SortStableFunc(files, func(a, b signedFile) int { return b.created.Compare(a.created) })
	counts := map[string]int{}
	for _, f := range files {
		sorted = append(sorted, &candidate{signedFile: f, newerOfType: counts[f.declaredType]})
		counts[f.declaredType]++
	}
	slices.SortStableFunc(sorted, func(a, b *candidate) int {
		return cmp.Or(cmp.Compare(a.newerOfType, b.newerOfType), cmp.Compare(a.size, b.size))
	})
	return sorted
}

// readFiles collects the claims of the selected files, and skips those that exceed what is left of budget.
func (s *search) readFiles(ctx context.Context, files []*candidate, budget int64, selects func(*candidate) bool) {
	count := 0
	for _, f := range files {
		if s.isDone || count == s.limits.maxFiles {
			return
		}
		if f.size > budget || !selects(f) {
			continue
		}
		count++
		budget -= f.size
		f.isRead = true
		claims, err := s.verifyFile(ctx, f.signedFile)
		if err != nil {
			s.noteFailure(err)
			continue
		}
		s.filesRead++
		f.hasClaims = len(claims) > 0
		s.claims = append(s.claims, claims...)
		s.isDone = slices.ContainsFunc(claims, s.isEnough)
	}
}

func (s *search) verifyFile(ctx context.Context, f signedFile) ([]claim, error) {
	key := claimKey{s.image, f.digest, digest.FromString(fmt.Sprintf("%q", f.proofs)), f.mediaType != envelopeType}
	usesCache := s.cache != nil && f.size > smallFileSize && f.mediaType != simpleSigningType // that signature is not in its file
	if usesCache {
		if claims, isCached := s.cache.Get(key); isCached {
			return claims, nil
		}
	}
	if f.size > smallFileSize {
		if err := s.limits.memory.Acquire(ctx, f.size); err != nil {
			return nil, err
		}
		defer s.limits.memory.Release(f.size)
	}
	content, err := s.readBlob(ctx, f.digest, f.size)
	if err != nil {
		return nil, err
	}
	claims, rejections := f.verifyKeyless(ctx, content, s.image, s.signers)
	s.rejections = append(s.rejections, rejections...)
	claims = append(claims, f.verify(ctx, content, s.image, s.signers)...)
	if usesCache && ctx.Err() == nil { // otherwise some signers may not have been tried
		s.cache.Add(key, claims)
	}
	return claims, nil
}

func (s *search) noteFailure(err error) { s.errUnread = cmp.Or(s.errUnread, err) }

func (s *search) readManifest(ctx context.Context, d digest.Digest) ([]byte, error) {
	return s.readBlob(ctx, d, oci.MaxManifest)
}

func (s *search) readBlob(ctx context.Context, d digest.Digest, maxSize int64) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.limits.timeout/2)
	defer cancel()
	blob, size, err := s.cfg.OpenBlob(ctx, d)
	if err != nil {
		return nil, err
	}
	closeBlob := sync.OnceFunc(func() { _ = blob.Close() })
	defer closeBlob()
	defer context.AfterFunc(ctx, closeBlob)() // unblocks a Read that waits for another node
	content := make([]byte, max(0, min(size, maxSize)))
	_, err = io.ReadFull(blob, content)
	if err == nil && d.Algorithm().FromBytes(content) != d {
		err = fmt.Errorf("the copy of %s is damaged", d)
	}
	return content, err
}

// listAttachments returns the manifests that are attached to the image, or that the transaction attaches, the last
// pushed first.
func (s *search) listAttachments() (attached []digest.Digest, pushed map[digest.Digest]time.Time) {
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
	attached = slices.Compact(attached)
	pushed = s.readPushTimes(attached)
	slices.SortStableFunc(attached, func(a, b digest.Digest) int { return pushed[b].Compare(pushed[a]) })
	return attached, pushed
}

// readPushTimes returns when each manifest was pushed or tagged. Those of the transaction count as pushed now.
func (s *search) readPushTimes(manifests []digest.Digest) map[digest.Digest]time.Time {
	pushed := map[digest.Digest]time.Time{}
	s.noteFailure(s.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
		for _, d := range manifests {
			switch ties, err := view.Holders(s.repo, d); {
			case oci.IsManifestUnknown(err):
				pushed[d] = s.cfg.Now()
			case err != nil:
				return err
			case len(ties.Tags) > 0:
				pushed[d] = ties.Tags[0].Set
			default:
				pushed[d] = ties.UntaggedSince
			}
		}
		return nil
	}))
	return pushed
}

// listFiles returns the signed files of all attachments, the last attached first.
func (s *search) listFiles(ctx context.Context) (files []signedFile) {
	remaining := s.limits.maxBytes
	attached, pushed := s.listAttachments()
	for i, d := range attached {
		s.isTruncated = i == s.limits.maxFiles || remaining <= 0
		if s.isTruncated || ctx.Err() != nil {
			break
		}
		load := metadata.NewLoader(s.cfg.Catalog, s.repo, s.readManifest)
		isAdded := slices.ContainsFunc(s.pending.added, func(m oci.Manifest) bool { return m.Digest == d })
		if isAdded {
			load = s.pending.loadAdded
		}
		_, body, err := load(ctx, d)
		remaining -= int64(len(body))
		if !oci.IsManifestUnknown(err) {
			s.noteFailure(err)
		}
		for _, f := range slices.Backward(listSignedFiles(body)) { // cosign appends to the layers
			if f.created.IsZero() {
				f.created = pushed[d]
			}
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
