package api

import (
	"encoding/base64"
	"errors"
	"net/http"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
)

// streamBackup handles POST /flotilla/v1/backup?blobs=&best-effort=&unconfirmed=. A failure after the first byte
// aborts the connection. The truncated archive is recognisable because it lacks its last entry, the
// metadata.
func (s *server) streamBackup(w http.ResponseWriter, r *http.Request) error {
	w.Header().Set("Content-Type", "application/x-tar")
	withBlobs := includesBlobs(r)
	if isSwitchOn(r, "best-effort") {
		// A node without a leader may still accept an administrator who has been removed, and a backup
		// holds password hashes.
		allowsStale := requestStateFrom(r).isOperator || s.Auth.IsOpenTo(r)
		if isSwitchOn(r, "unconfirmed") {
			return s.Admin.BackupUnconfirmed(r.Context(), w, withBlobs, allowsStale, r.Body)
		}
		return s.Admin.BackupBestEffort(r.Context(), w, withBlobs, allowsStale, r.Body)
	}
	return s.Admin.Backup(r.Context(), w, withBlobs)
}

// includesBlobs reports whether a request for a backup wants the blobs.
func includesBlobs(r *http.Request) bool {
	if r.URL.Query().Has("blobs") {
		return isSwitchOn(r, "blobs")
	}

	// The commands of 0.10.0 send unconfirmed, and omit blobs to get only the metadata. Their bucket save
	// would otherwise download the whole registry at each run.
	isOfEarlierCommand := isSwitchOn(r, "best-effort") && isSwitchOn(r, "unconfirmed")
	return !isOfEarlierCommand
}

// confirmBackup handles POST /flotilla/v1/backup/confirm?blobs=. Behind a load balancer, another node may have
// sent the backup.
func (s *server) confirmBackup(w http.ResponseWriter, r *http.Request) error {
	s.Admin.RecordBackup(isSwitchOn(r, "blobs"))
	return writeJSON(w, http.StatusOK, struct{}{})
}

// restoreBackup handles POST /flotilla/v1/restore?best-effort=.
func (s *server) restoreBackup(w http.ResponseWriter, r *http.Request) error {
	restore := s.Admin.Restore
	if isSwitchOn(r, "best-effort") {
		restore = s.Admin.RestoreBestEffort
	}
	summary, err := restore(r.Context(), r.Body)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, summary)
}

// The remaining handlers restore one repository into a mesh that is in use. They are the steps of a
// push, so a restored image is as durable as a pushed one. They exist because the registry API
// accepts no operator token.

// requireRestorableRepository allows administrators, unless the repository is mirrored and refuses
// pushes.
func (s *server) requireRestorableRepository(h handler) handler {
	return s.requireAdmin(func(w http.ResponseWriter, r *http.Request) error {
		if repo := mux.Vars(r)["name"]; s.isMirrored(repo) {
			if err := s.Mirror.Pushes(repo); err != nil {
				return oci.ErrDenied.Because("%s is mirrored, so its content comes from its upstream: pull the images from there, or run flotilla upstream offline before a restore or an import", repo).Wrap(err)
			}
		}
		progress.BeginWait(r.Context(), "storing the copies", maxRestoreStepTime)
		return h(w, r)
	})
}

// listExistingTags handles GET /flotilla/v1/restore/tags?repo=&last=.
func (s *server) listExistingTags(w http.ResponseWriter, r *http.Request) error {
	page, err := parsePageParams(r, oci.CheckTag)
	if err != nil {
		return err
	}
	if err := s.Catalog.Sync(r.Context()); err != nil { // a preview from stale tags would mislead
		return err
	}
	repo := mux.Vars(r)["name"]
	tags, err := s.Catalog.TagDetails(r.Context(), repo, clampPageSize(page))
	if err != nil && !errors.Is(err, oci.ErrNameUnknown) {
		return err
	}
	list := admin.ExistingTags{Tags: []admin.ExistingTag{}, More: tags.More}
	for _, tag := range tags.Items {
		list.Tags = append(list.Tags, admin.ExistingTag{Tag: tag.Name, Digest: tag.Digest, Immutable: s.Auth.Immutable(repo, tag.Name)})
	}
	return writeJSON(w, http.StatusOK, list)
}

// restoreTagStack handles PUT /flotilla/v1/restore/tags?repo=. It sets no tag.
func (s *server) restoreTagStack(w http.ResponseWriter, r *http.Request) error {
	var restored admin.RestoredTagStack
	if err := decodeJSONBody(r, &restored); err != nil {
		return err
	}
	if err := oci.CheckTag(restored.Tag); err != nil {
		return err
	}
	stack, err := base64.StdEncoding.DecodeString(restored.Stack)
	if err != nil || len(stack) == 0 {
		return oci.ErrUnsupported.Because("stack must be a record of a backup, in base64")
	}
	target := metadata.TagTarget{Repo: mux.Vars(r)["name"], Tag: restored.Tag, Stack: string(stack)}
	if err := s.Catalog.SetTags(contextWithActor(r), []metadata.TagTarget{target}); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// restoreBlob handles PUT /flotilla/v1/restore/blob?repo=&digest=.
func (s *server) restoreBlob(w http.ResponseWriter, r *http.Request) error {
	return s.uploadMonolithicBlob(w, r, mux.Vars(r)["name"])
}

// relinkBlob handles POST /flotilla/v1/restore/blob?repo=&digest=. It stores the blob again from the bytes
// that the mesh still has, and links it to the repository. A mount is not enough: a mount trusts a link even
// if the copies are gone, and fails once the blob's last link has expired.
func (s *server) relinkBlob(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.URL.Query().Get("digest"))
	if err != nil {
		return err
	}
	ctx := r.Context()
	repo := mux.Vars(r)["name"]
	content, size, err := s.Blobs.OpenUncached(ctx, d)
	if err != nil {
		return err
	}
	defer content.Close()
	err = s.storeAndLinkBlob(r, repo, d, size, content)
	if err != nil {
		return err
	}
	s.writeBlobCreated(w, r, repo, d)
	return nil
}

// restoreManifest handles PUT /flotilla/v1/restore/manifest?repo=&ref=&tag=&overwrite=&set=. set is when the
// tag was first pushed. Without
// overwrite, a tag that points to another manifest is a conflict. The metadata checks that
// atomically, so a tag that a client pushes during the restore is safe too.
func (s *server) restoreManifest(w http.ResponseWriter, r *http.Request) error {
	requestStateFrom(r).keepsExistingTags = !isSwitchOn(r, "overwrite")
	requestStateFrom(r).ignoresQuotas = true
	if text := r.URL.Query().Get("set"); text != "" {
		set, err := time.Parse(time.RFC3339Nano, text)
		if err != nil || set.Unix() <= 0 || set.Year() > 2200 {
			return oci.ErrUnsupported.Because("set must be a time such as 2026-12-18T17:00:00Z")
		}
		requestStateFrom(r).tagsSet = set
	}
	err := s.putManifest(w, r)
	if !errors.Is(err, oci.ErrDenied) || errors.Is(err, errUnverified) {
		return err
	}

	// The sender may have lost a right during the request, or the repository may have become a mirror.
	if s.authorizePublication(r, []string{mux.Vars(r)["name"]}) != nil {
		return err
	}
	return oci.ErrConflict.Because("the tag points to another manifest, and was not moved").Wrap(err)
}
