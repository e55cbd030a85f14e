package api

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// getImageDetails handles GET /flotilla/v1/inspect?repo=&ref=&platform=. It describes what the mesh
// has, and does not ask the upstream of a mirrored repository.
func (s *server) getImageDetails(w http.ResponseWriter, r *http.Request) error {
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return err
	}
	m, err := s.Catalog.Manifest(r.Context(), mux.Vars(r)["name"], ref)
	if err != nil {
		return s.explainIfDeleted(err, mux.Vars(r)["name"], ref.Digest)
	}
	details, err := s.describeImage(r, ref.Tag, m.Digest)
	if err != nil {
		return err
	}
	warnIfStale(w, m.Freshness)
	return writeJSON(w, http.StatusOK, details)
}

// describeImage returns the details of manifest d in the request's repository. The query parameter platform
// selects the platform.
func (s *server) describeImage(r *http.Request, tag string, d digest.Digest) (admin.ImageDetails, error) {
	repo := mux.Vars(r)["name"]
	scheme, host := s.clientSchemeAndHost(r)
	details, err := s.inspector.Describe(r.Context(), inspect.Query{
		Repository: repo, Tag: tag, Digest: d, Platform: r.URL.Query().Get("platform"), Host: host, IsPlainHTTP: scheme == "http",
	})
	details.Mirrored = s.isMirrored(repo)
	if err == nil {
		details.Retention = s.explainImageRetention(r, repo, d)
		s.addVerification(r.Context(), &details)
		details.Findings = describeFindings(r.Context(), s.Admin.Findings, details)
		if err := s.checkImageUnblocked(r.Context(), repo, d); errors.Is(err, oci.ErrDenied) {
			details.Blocked = toClientError(err).Message
		}
	}
	if !s.isAllowedOrOperator(r, repo, auth.Pull) {
		details = hideContent(details)
	}
	return details, err
}

// hideContent returns what an auditor may learn of an image without the right to pull it. It names the fields that
// stay, so that a new one is hidden.
func hideContent(d admin.ImageDetails) admin.ImageDetails {
	return admin.ImageDetails{
		Repository: d.Repository, Tag: d.Tag, Digest: d.Digest, MediaType: d.MediaType, Kind: d.Kind, Size: d.Size,
		Platforms: d.Platforms, Selected: d.Selected, AttachedTo: d.AttachedTo, Attachments: []admin.Attachment{},
		Signed: d.Signed, SignerUnknown: d.SignerUnknown, Verified: d.Verified,
		Blocked: d.Blocked, Retention: d.Retention, Findings: d.Findings,
		ContentHidden: true,
		Warnings:      []string{"the content and the attachments are hidden, because your account may not pull this image"},
	}
}

// getImageFile handles GET /flotilla/v1/inspect/file and GET /download, with ?repo=&ref=&digest=&view=. It
// sends a layer of the manifest ref, or that manifest itself. Any account that may push controls the content,
// so a browser must never render it on this origin. The response is therefore a download, or plain text if
// ?view= is set.
func (s *server) getImageFile(w http.ResponseWriter, r *http.Request) error {
	vars := mux.Vars(r)
	parent, err := oci.ParseDigest(vars["reference"])
	if err != nil {
		return err
	}
	d, err := oci.ParseDigest(r.URL.Query().Get("digest"))
	if err != nil {
		return err
	}
	m, err := s.Catalog.Manifest(r.Context(), vars["name"], oci.Reference{Digest: parent})
	if err != nil {
		return err
	}
	file := admin.ImageFile{Digest: d, MediaType: m.MediaType}
	send := func(w http.ResponseWriter, r *http.Request) error { return s.sendManifest(w, r, false) }
	if d != parent {
		if file, err = s.inspector.FindFile(r.Context(), vars["name"], parent, d); err != nil {
			return err
		}
		vars["digest"] = d.String()
		send = s.getBlob
	}
	if strings.Contains(r.Header.Get("Range"), ",") { // several ranges need the type multipart/byteranges, which downloadWriter replaces
		r.Header.Del("Range")
	}
	asText := isSwitchOn(r, "view") && inspect.IsText(file)
	return send(&downloadWriter{w, inspect.DownloadName(vars["name"], file), asText}, r)
}

// downloadWriter replaces the headers of the registry API by ones that are safe for browsers. Errors
// are written past it, so an error page is not saved as the file.
type downloadWriter struct {
	http.ResponseWriter
	name   string // needs no quoting
	asText bool
}

// WriteHeader implements http.ResponseWriter. The handlers that it wraps call it before they write.
func (w *downloadWriter) WriteHeader(status int) {
	contentType, disposition := "application/octet-stream", "attachment"
	if w.asText {
		contentType, disposition = "text/plain; charset=utf-8", "inline"
	}
	h := w.Header()
	h.Del("Location")
	h.Set("Content-Type", contentType)
	h.Set("Content-Disposition", disposition+`; filename="`+w.name+`"`)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Security-Policy", "sandbox; default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'") // browsers style plain text inline
	w.ResponseWriter.WriteHeader(status)
}

// Unwrap lets http.ResponseController reach the connection.
func (w *downloadWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// imageStore implements inspect.Store.
type imageStore struct{ s *server }

func (i imageStore) Manifest(repo string, d digest.Digest) (mediaType string, size int64, body []byte, err error) {
	m, err := i.s.Catalog.ManifestHere(repo, d)
	return m.MediaType, m.Size, m.Body, err
}

func (i imageStore) Attachments(repo string, d digest.Digest) ([]digest.Digest, error) {
	return i.s.Catalog.Attachments(repo, d)
}

func (i imageStore) Tagged(repo, tag string) digest.Digest {
	details, _ := i.s.Catalog.TagHere(repo, tag)
	return details.Digest
}

func (i imageStore) BlobSize(ctx context.Context, repo string, d digest.Digest, declared int64) (int64, bool) {
	if link, err := i.s.Catalog.BlobHere(repo, d); err == nil {
		declared = link.Size
	}
	return declared, localMetadataHasBlob(ctx, i.s.Catalog, i.s.Mirror, repo, d)
}

// Open uses Blobs even for a mirrored blob, because only Mirror.Open starts a download from an upstream.
// Blobs.Open downloads a blob to its end, so it is not used where only a manifest states the size.
func (i imageStore) Open(ctx context.Context, repo string, d digest.Digest, localOnly bool) (content io.ReadCloser, err error) {
	_, unlinked := i.s.Catalog.BlobHere(repo, d)
	switch {
	case localOnly:
		content, _, err = i.s.OpenLocal(ctx, d)
	case unlinked != nil && i.s.isMirrored(repo):
		content, _, err = i.s.Blobs.OpenUncached(ctx, d)
	default:
		content, _, err = i.s.Blobs.Open(ctx, d)
	}
	return content, err
}
