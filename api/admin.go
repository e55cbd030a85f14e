package api

import (
	"net/http"
	"strconv"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// maxGarbageEntries limits the entries in one response of GET /flotilla/v1/gc.
const maxGarbageEntries = 10_000

func (s *server) drainMember(w http.ResponseWriter, r *http.Request) error {
	member := mux.Vars(r)["member"]
	if err := s.Admin.Drain(r.Context(), member, true); err != nil || !oci.IsDryRun(r.Context()) {
		return writeAccepted(w, err)
	}

	votes, err := s.Admin.ForecastVotesWithout(member)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusAccepted, admin.Drain{VotesAfter: votes})
}

func (s *server) cancelDrain(w http.ResponseWriter, r *http.Request) error {
	return writeAccepted(w, s.Admin.Drain(r.Context(), mux.Vars(r)["member"], false))
}

func (s *server) removeMember(w http.ResponseWriter, r *http.Request) error {
	return writeAccepted(w, s.Admin.Remove(r.Context(), mux.Vars(r)["member"]))
}

// listGarbage handles GET /flotilla/v1/gc?n=. It lists what garbage collection would delete now.
func (s *server) listGarbage(w http.ResponseWriter, r *http.Request) error {
	n := maxGarbageEntries
	if text := r.URL.Query().Get("n"); text != "" {
		asked, err := strconv.Atoi(text)
		if err != nil || asked < 0 {
			return oci.ErrUnsupported.Because("n must be a number, 0 or more")
		}
		n = min(asked, maxGarbageEntries)
	}
	list, err := s.Admin.Garbage(r.Context(), n)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// startGarbageCollection handles POST /flotilla/v1/gc. With ?deleted= it also removes unused links
// that are still within their grace period.
func (s *server) startGarbageCollection(w http.ResponseWriter, r *http.Request) error {
	if !isSwitchOn(r, "deleted") {
		return writeAccepted(w, s.Admin.Collect(r.Context()))
	}
	result, err := s.Admin.DropUnneeded(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusAccepted, result)
}

// setUntaggedRetention handles PUT /flotilla/v1/gc/untagged?after=720h. after=0 keeps untagged
// manifests forever.
func (s *server) setUntaggedRetention(w http.ResponseWriter, r *http.Request) error {
	d, err := time.ParseDuration(r.URL.Query().Get("after"))
	if err != nil || d < 0 {
		return oci.ErrUnsupported.Because("after must be a duration such as 720h, or 0")
	}
	return writeAccepted(w, s.Admin.KeepUntagged(r.Context(), d))
}

// setCopyCount handles PUT /flotilla/v1/settings/copies?value=3.
func (s *server) setCopyCount(w http.ResponseWriter, r *http.Request) error {
	n, err := strconv.Atoi(r.URL.Query().Get("value"))
	if err != nil {
		return oci.ErrUnsupported.Because("value must be a number, such as 3")
	}
	return writeAccepted(w, s.Admin.SetCopies(r.Context(), requestStateFrom(r).accountName, n))
}

// startScrub handles POST /flotilla/v1/scrub, which scrubs only this node.
func (s *server) startScrub(w http.ResponseWriter, _ *http.Request) error {
	s.Admin.BeginScrub()
	return writeAccepted(w, nil)
}

// getStateHash handles GET /flotilla/v1/statehash.
func (s *server) getStateHash(w http.ResponseWriter, r *http.Request) error {
	index, hash, err := s.Admin.StateHash(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.StateHash{Index: index, SHA256: hash})
}

// writeAccepted sends 202 for a change that is committed and takes effect in the background. If err
// is not nil, it returns err instead.
func writeAccepted(w http.ResponseWriter, err error) error {
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusAccepted, struct{}{})
}
