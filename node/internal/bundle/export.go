package bundle

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/bulk"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Export writes a bundle as a tar archive. It resolves the tags once, and writes nothing until it has
// all manifests and deltas. host is the name under which clients reach this mesh.
func (s *Service) Export(ctx context.Context, w io.Writer, actor, host string, req admin.BundleRequest) error {
	scope, err := buildScope(req)
	if err != nil {
		return err
	}
	release, err := tryAcquireSlot(s.exportSlots, "exports")
	if err != nil {
		return err
	}
	defer release()
	key, err := s.keyForExport(ctx, actor, req)
	if err != nil {
		return err
	}
	progress.BeginWait(ctx, "collecting the manifests", progress.MaxWait)

	// An image may have been signed a moment ago, and the site cannot ask for the signature later.
	rechecking := mirror.WithRecheck(ctx)
	names, err := s.fetchNamedImages(rechecking, req)
	if err != nil {
		return err
	}
	list, unsearched, err := s.listWithAttachments(rechecking, req)
	if err != nil {
		return err
	}
	draft := format.Draft{Scope: scope, List: list, Created: time.Now(), Host: host, Have: map[digest.Digest]bool{}}
	if draft.Omissions, err = s.describeUnmatched(ctx, req, list); err != nil {
		return err
	}
	draft.Omissions = slices.Concat(draft.Omissions, describeAbsentImages(names, list), unsearched)
	if err := checkComplete(req, draft.Omissions); err != nil { // before the deltas, which may take minutes
		return err
	}
	for _, d := range req.Have {
		draft.Have[d] = true
	}
	source := &exportSource{cfg: s.cfg, unlinkedIn: map[digest.Digest]string{}, have: draft.Have, deltas: map[digest.Digest]mesh.Scratch{}}
	source.StoredManifests = StoredManifests{Catalog: s.cfg.Catalog, ReadManifest: s.cfg.ReadManifest}
	defer source.closeDeltas()
	if req.Deltas {
		source.deltaFormats = req.DeltaFormats
		draft.EncodeDelta = source.encodeDelta
	}
	b, err := format.Build(ctx, source, draft)
	if err != nil {
		return err
	}
	if err := checkComplete(req, b.Omissions); err != nil {
		return err
	}
	b.Sign(key)
	archive := format.NewTarWriter(w, b.Created)
	if err := b.WriteHead(archive); err != nil {
		return err
	}
	if !req.OmitBlobs {
		if err := source.writeBlobs(ctx, b, archive); err != nil {
			if response, ok := w.(http.ResponseWriter); ok { // the client tells the image from where the archive ends
				_ = http.NewResponseController(response).Flush() // fails only if the client has gone
			}
			return err
		}
	}
	return archive.Finish()
}

func checkComplete(req admin.BundleRequest, omissions []string) error {
	if req.AllowIncomplete {
		return nil
	}
	return format.CheckComplete(omissions)
}

// keyForExport returns the mesh's signing key, or a throwaway key if the client will not keep the signature.
func (s *Service) keyForExport(ctx context.Context, actor string, req admin.BundleRequest) (ed25519.PrivateKey, error) {
	if req.OmitBlobs || req.ClientSigns {
		return newPrivateKey(), nil
	}
	stored, err := s.loadOrCreateSigningKey(ctx, actor, false)
	if err != nil {
		return nil, err
	}
	return s.unsealKey(stored)
}

func (s *Service) listImagesInScope(ctx context.Context, scope admin.BundleRequest) (list sitelist.List, err error) {
	if err := s.cfg.Catalog.Sync(ctx); err != nil { // a lagging node would export old tags
		return list, err
	}
	if scope.Site != "" {
		list, err = s.cfg.Lists.ListForSite(ctx, scope.Site)
	} else {
		list, err = s.cfg.Lists.ListForPins(ctx, convertToPins(scope))
	}
	switch {
	case err != nil || len(list.Images) > 0:
		return list, err
	case scope.Site != "":
		return list, oci.ErrNotFound.Because("no tag is pinned for the site %s, so its bundle would be empty; see flotilla pin add --site", scope.Site)
	case len(scope.Repos) == 0:
		return list, oci.ErrNotFound.Because("neither the mesh nor its upstreams have any of the named images, or these wait for a minimum age, so the bundle would be empty")
	default:
		return list, oci.ErrNotFound.Because("no tag matches the patterns, so the bundle would be empty; flotilla images lists the repositories")
	}
}

// describeUnmatched returns a line for each pin or pattern of scope that has added no tag to list.
func (s *Service) describeUnmatched(ctx context.Context, scope admin.BundleRequest, list sitelist.List) (lines []string, err error) {
	if scope.Site != "" {
		return s.cfg.Lists.DescribeUnmatchedPins(ctx, scope.Site)
	}
	resolve, err := upstreams.PatternResolver(s.cfg.Settings)
	if err != nil {
		return nil, err
	}
	isListed := func(repo, tag string) bool {
		selector, _ := oci.NewSelector([]string{repo}, []string{tag}) // the list was made from these patterns
		return slices.ContainsFunc(list.Images, func(image sitelist.Image) bool {
			return selector.MatchesTag(image.Tag) && selector.SelectsRepository(oci.Components(image.Repo))
		})
	}
	for _, repo := range scope.Repos {
		if resolved, _ := resolve(repo); !isListed(resolved, "*") {
			lines = append(lines, "the repository pattern "+repo+" selects no tag")
		}
	}
	for _, tag := range scope.Tags {
		if !isListed("**", tag) {
			lines = append(lines, "the tag pattern "+tag+" selects no tag")
		}
	}
	return lines, nil
}

// exportSource implements format.Source for a mesh. A mirrored repository may hold only a part of an
// image, so the mirror is asked for what the metadata lacks.
type exportSource struct {
	StoredManifests
	cfg        Config
	unlinkedIn map[digest.Digest]string       // the mirrored repository of each blob that has no link
	have       map[digest.Digest]bool         // the blobs of the site
	deltas     map[digest.Digest]mesh.Scratch // by their own digests

	deltaFormats []string // those that the site can rebuild
}

func (e *exportSource) isMirrored(repo string) bool {
	_, ok := e.cfg.Mirror.Resolve("", repo)
	return ok
}

// LoadManifest implements format.Source.
func (e *exportSource) LoadManifest(ctx context.Context, repo string, d digest.Digest) (m format.Manifest, err error) {
	if m, err = e.StoredManifests.LoadManifest(ctx, repo, d); !errors.Is(err, oci.ErrManifestUnknown) || !e.isMirrored(repo) {
		return m, err
	}
	if _, _, err = e.cfg.Mirror.Manifest(ctx, repo, oci.Reference{Digest: d}); err == nil {
		err = e.cfg.Catalog.Sync(ctx) // another node may have stored it
	}
	if err == nil {
		m, err = e.StoredManifests.LoadManifest(ctx, repo, d)
	}
	return m, err
}

// StatBlob implements format.Source.
func (e *exportSource) StatBlob(ctx context.Context, repo string, d digest.Digest) (int64, error) {
	link, err := e.cfg.Catalog.BlobHere(repo, d)
	if errors.Is(err, oci.ErrBlobUnknown) && e.isMirrored(repo) {
		if link.Size, err = e.cfg.Mirror.Blob(ctx, repo, d); err == nil {
			e.unlinkedIn[d] = repo
		}
	}
	return link.Size, err
}

// writeBlobs writes the blobs of b in order. It reads ahead those that the mesh stores, since other nodes may hold them.
func (e *exportSource) writeBlobs(ctx context.Context, b *format.Bundle, w format.Writer) error {
	const step = "reading the blobs"
	progress.BeginWait(ctx, step, progress.MaxWait)

	sourceOf := func(blob format.File) bulk.Source {
		if e.deltas[blob.Digest] != nil || e.unlinkedIn[blob.Digest] != "" {
			return bulk.Source{}
		}
		return bulk.Source{Size: blob.Size, Open: func(ctx context.Context) (io.ReadCloser, error) {
			content, _, err := e.cfg.Blobs.OpenUncached(ctx, blob.Digest)
			return content, err
		}}
	}

	return bulk.ReadAhead(ctx, slices.Values(b.Blobs), sourceOf, func(blob format.File, body []byte) (err error) {
		progress.BeginWait(ctx, step, progress.MaxWait) // an upstream may be slow to begin
		if body != nil && blob.Digest.Algorithm().FromBytes(body) == blob.Digest {
			err = b.WriteBlob(w, blob, bytes.NewReader(body))
		} else {
			err = e.writeBlob(ctx, b, w, blob)
		}
		if err != nil {
			supplied := b.SuppliedBlobs()[slices.Index(b.Blobs, blob)].Digest
			return fmt.Errorf("export %s of %s: %w", supplied, b.FindImageOf(ctx, supplied), err)
		}
		return nil
	})
}

func (e *exportSource) writeBlob(ctx context.Context, b *format.Bundle, w format.Writer, blob format.File) error {
	if delta, ok := e.deltas[blob.Digest]; ok {
		return b.WriteBlob(w, blob, io.NewSectionReader(delta, 0, delta.Size()))
	}
	return e.readBlob(ctx, blob, func(content io.Reader) error { return b.WriteBlob(w, blob, content) })
}

// readBlob passes the verified content of a blob to use.
func (e *exportSource) readBlob(ctx context.Context, blob format.File, use func(io.Reader) error) (err error) {
	var content io.ReadCloser
	if repo, ok := e.unlinkedIn[blob.Digest]; ok {
		content, _, err = e.cfg.Mirror.Open(ctx, repo, blob.Digest, oci.Read{})
	} else {
		content, _, err = e.cfg.Blobs.OpenUncached(ctx, blob.Digest)
	}
	if err != nil {
		return err
	}
	stopClosing := context.AfterFunc(ctx, func() { _ = content.Close() }) // unblocks a Read that waits for another node
	defer func() {
		if stopClosing() {
			_ = content.Close()
		}
	}()
	err = use(format.NewVerifyingReader(content, blob))
	if errors.Is(err, format.ErrDamaged) { // quarantines a local copy, so that the next export takes another
		err = errors.Join(err, e.cfg.Disk.Check(ctx, blob.Digest))
	}
	return err
}
