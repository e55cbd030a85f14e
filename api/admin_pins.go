package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// listPins handles GET /flotilla/v1/pins.
func (s *server) listPins(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Pins(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.PinList{Pins: emptyIfNil(all)})
}

// addPin handles POST /flotilla/v1/pins, whose body is an admin.Pin.
func (s *server) addPin(w http.ResponseWriter, r *http.Request) error {
	p, edit, err := decodeEntry[admin.Pin, admin.PinEdit](r)
	if err != nil {
		return err
	}
	result, err := s.Admin.AddPin(r.Context(), requestStateFrom(r).accountName, p, edit)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = p.String()
	return writeJSON(w, http.StatusCreated, result)
}

// removePin handles DELETE /flotilla/v1/pins?zone=&repo=&tag=&list=.
func (s *server) removePin(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	p := admin.Pin{Zone: q.Get("zone"), Repo: q.Get("repo"), Tag: q.Get("tag"), List: q.Get("list")}
	result, err := s.Admin.RemovePin(r.Context(), requestStateFrom(r).accountName, p)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = p.String()
	return writeJSON(w, http.StatusOK, result)
}

// getPinStatus handles GET /flotilla/v1/pins/status.
func (s *server) getPinStatus(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.PinStatus(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, status)
}
