package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// pushCheckTimeout limits the wait for a leader. It is below the default timeout of flotilla doctor.
const pushCheckTimeout = 8 * time.Second

// getPushCheck handles GET of admin.PushCheckSuffix. It tells a client that may push what publish would tell
// it in a refusal, and counts as none in the metrics.
func (s *server) getPushCheck(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	var check admin.PushCheck
	ctx, cancel := context.WithTimeout(r.Context(), pushCheckTimeout)
	defer cancel()
	if err := cmp.Or(s.Room(), s.Health.Writable(ctx)); err != nil {
		check.Unavailable = toClientError(err).Message
	}
	quotas, err := s.Admin.Quotas.QuotasOf(r.Context(), []string{repo})
	if err != nil {
		return err
	}
	if len(quotas) > 0 {
		fullest := slices.MinFunc(quotas, func(a, b admin.QuotaUsage) int { return cmp.Compare(a.Bytes-a.UsedBytes, b.Bytes-b.UsedBytes) })
		check.Quota = &fullest
	}
	if tag := r.URL.Query().Get("tag"); tag != "" {
		if err := oci.CheckTag(tag); err != nil {
			return err
		}
		current, err := s.Catalog.TagHere(repo, tag)
		if err == nil {
			check.Needs, err = s.Admin.DescribeNeeds(repo, tag)
		}
		if err != nil {
			return err
		}
		check.IsImmutable = current.Digest != "" && s.Auth.Immutable(repo, tag)
	}
	return writeJSON(w, http.StatusOK, check)
}
