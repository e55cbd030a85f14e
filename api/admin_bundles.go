package api

import (
	"io"
	"log/slog"
	"net/http"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxBundleRequestSize has room for the digests of the largest inventory.
const maxBundleRequestSize = 32 << 20

// exportBundle handles POST /flotilla/v1/bundles/export. A failure after the first byte aborts the
// connection, and readers refuse the truncated archive.
func (s *server) exportBundle(w http.ResponseWriter, r *http.Request) error {
	requireMinBodyRate(r, maxBundleRequestSize)
	var req admin.BundleRequest
	body, err := io.ReadAll(io.LimitReader(r.Body, maxBundleRequestSize+1))
	if err != nil {
		return err
	}
	if len(body) > maxBundleRequestSize {
		return oci.ErrUnsupported.Because("the request body is larger than %d MiB", maxBundleRequestSize>>20)
	}
	if err := unmarshalBody(r, body, &req); err != nil {
		return err
	}
	if err := recheckAuthorization(r); err != nil {
		return err
	}
	state := requestStateFrom(r)
	state.subject = truncateForLog("export " + req.Site + strings.Join(req.Repos, " "))
	host := s.RegistryName
	if host == "" {
		origin, _ := s.Auth.Origin(r)
		_, host, _ = strings.Cut(origin, "://")
	}
	w.Header().Set("Content-Type", "application/x-tar")
	return s.Admin.Bundles.Export(r.Context(), w, state.accountName, host, req)
}

// importBundle handles POST /flotilla/v1/bundles/import?dry-run=&allow-older=.
func (s *server) importBundle(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	opts := admin.ImportOptions{DryRun: oci.IsDryRun(r.Context()), AllowOlder: isSwitchOn(r, "allow-older")}
	state.subject = "import"
	state.auditAttrs = append(state.auditAttrs, slog.Bool("dryRun", opts.DryRun), slog.Bool("allowOlder", opts.AllowOlder))

	ctx := s.withStartRecorder(contextWithActor(r), r, "admin")
	ctx, awaitMembers := s.Catalog.DeferWaitForMembers(ctx)
	result, err := s.Admin.Bundles.Import(ctx, r.Body, state.accountName, opts)
	awaitMembers()
	if err != nil {
		return err
	}
	state.auditAttrs = append(state.auditAttrs, slog.Int("switched", len(result.Switched)), slog.Int("removed", len(result.Removed)))
	return writeJSON(w, http.StatusOK, result)
}

// getInventory handles GET /flotilla/v1/bundles/inventory?repo=PATTERN. It lists the blobs that this mesh has
// and will keep for the tagged images of the matching repositories, so that a bundle for this mesh can omit
// them.
func (s *server) getInventory(w http.ResponseWriter, r *http.Request) error {
	_, matches, err := s.parseRepositoryPattern(r)
	if err != nil {
		return err
	}
	inventory, err := s.Admin.Bundles.Inventory(r.Context(), matches)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, inventory)
}

// recordSiteInventory handles POST /flotilla/v1/site-inventory?site=.
func (s *server) recordSiteInventory(r *http.Request) (any, error) {
	var inventory admin.Inventory
	if err := decodeJSONBody(r, &inventory); err != nil {
		return nil, err
	}
	site := r.URL.Query().Get("site")
	return s.Fleet.RecordInventory(r.Context(), auditSiteChange(r, "inventory of site "+site, nil), site, inventory)
}

// ensureSigningKey handles POST /flotilla/v1/bundles/key?replace=.
func (s *server) ensureSigningKey(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	replaces := isSwitchOn(r, "replace")
	key, err := s.Admin.Bundles.SigningKey(r.Context(), state.accountName, replaces)
	if err != nil {
		return err
	}
	state.subject, state.auditAttrs = "signing key "+key.ID, append(state.auditAttrs, slog.Bool("replaced", replaces))
	return writeJSON(w, http.StatusOK, key)
}

// listTrustedKeys handles GET /flotilla/v1/bundles/trust.
func (s *server) listTrustedKeys(w http.ResponseWriter, r *http.Request) error {
	list, err := s.Admin.Bundles.TrustedKeys(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// trustKey handles PUT /flotilla/v1/bundles/trust.
func (s *server) trustKey(w http.ResponseWriter, r *http.Request) error {
	var key admin.BundleKey
	if err := decodeJSONBody(r, &key); err != nil {
		return err
	}
	state := requestStateFrom(r)
	if err := s.Admin.Bundles.Trust(r.Context(), state.accountName, key.Key, key.Allow); err != nil {
		return err
	}
	state.subject, state.auditAttrs = "trusted key "+key.Key, append(state.auditAttrs, slog.Any("allow", key.Allow))
	return writeJSON(w, http.StatusOK, struct{}{})
}

// distrustKey handles DELETE /flotilla/v1/bundles/trust?key=.
func (s *server) distrustKey(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	key := r.URL.Query().Get("key")
	if err := s.Admin.Bundles.Distrust(r.Context(), state.accountName, key); err != nil {
		return err
	}
	state.subject = "trusted key " + key
	return writeJSON(w, http.StatusOK, struct{}{})
}
