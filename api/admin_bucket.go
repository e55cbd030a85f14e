package api

import (
	"net/http"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxBucketRequestSize has room for the names of 200,000 snapshots.
const maxBucketRequestSize = 4 << 20

// getBucket handles GET /flotilla/v1/bucket.
func (s *server) getBucket(w http.ResponseWriter, r *http.Request) error {
	if isSaverPoll(r) {
		return s.requireAdmin(s.pollBucket)(w, r)
	}
	status, err := s.Admin.Bucket.Status(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, status)
}

// pollBucket handles GET /flotilla/v1/bucket?saver=.
func (s *server) pollBucket(w http.ResponseWriter, r *http.Request) error {
	state := admin.BucketSaverState(r.URL.Query().Get("saver"))
	if state != admin.BucketSaverReady && state != admin.BucketSaverFailing {
		return oci.ErrUnsupported.Because("saver must be ready or failing")
	}
	status, err := s.Admin.Bucket.Poll(r.Context(), state)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, status)
}

// listBucketBlobs handles GET /flotilla/v1/bucket/blobs?last=.
func (s *server) listBucketBlobs(w http.ResponseWriter, r *http.Request) (err error) {
	var after digest.Digest
	if last := r.URL.Query().Get("last"); last != "" {
		if after, err = oci.ParseDigest(last); err != nil {
			return err
		}
	}
	list, err := s.Admin.Bucket.ListBlobs(r.Context(), after)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// beginBucketSave handles POST /flotilla/v1/bucket/saves.
func (s *server) beginBucketSave(w http.ResponseWriter, r *http.Request) error {
	var start admin.BucketSaveStart
	if err := decodeJSONBodyUpTo(r, maxBucketRequestSize, &start); err != nil {
		return err
	}
	save, err := s.Admin.Bucket.BeginSave(r.Context(), start)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, save)
}

// continueBucketSave handles PUT /flotilla/v1/bucket/saves.
func (s *server) continueBucketSave(w http.ResponseWriter, r *http.Request) error {
	var step admin.BucketSaveStep
	if err := decodeJSONBodyUpTo(r, maxBucketRequestSize, &step); err != nil {
		return err
	}
	if err := s.Admin.Bucket.ContinueSave(r.Context(), step); err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, struct{}{})
}

// checkBucket handles POST /flotilla/v1/bucket/check.
func (s *server) checkBucket(w http.ResponseWriter, r *http.Request) error {
	var bucket admin.Bucket
	if err := decodeJSONBody(r, &bucket); err != nil {
		return err
	}
	bucket, err := s.Admin.Bucket.CheckTakeOver(r.Context(), bucket)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, bucket)
}
