package api

import (
	"context"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Pinner keeps what zones pin, which is the same for the whole mesh.
type Pinner interface {
	// Pins returns the pins, by zone, repositories and tags.
	Pins(ctx context.Context) ([]admin.Pin, error)
	// AddPin adds a pin, unless it is there.
	AddPin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error)
	// RemovePin removes a pin; ErrNotFound where it is not there.
	RemovePin(ctx context.Context, actor string, p admin.Pin) (admin.PinChange, error)
	// PinStatus returns how far each pin holds.
	PinStatus(ctx context.Context) (admin.PinsStatus, error)
}

// listPins answers GET /flotilla/v1/pins with {"pins": [...]}.
func (s *server) listPins(w http.ResponseWriter, r *http.Request) error {
	all, err := s.Admin.Pins(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.PinList{Pins: some(all)})
}

// addPin answers POST /flotilla/v1/pins of a Pin.
func (s *server) addPin(w http.ResponseWriter, r *http.Request) error {
	var p admin.Pin
	if err := readJSON(r, &p); err != nil {
		return err
	}
	done, err := s.Admin.AddPin(r.Context(), visitOf(r).name, p)
	if err != nil {
		return err
	}
	visitOf(r).subject = p.String()
	return writeJSON(w, http.StatusCreated, done)
}

// removePin answers DELETE /flotilla/v1/pins?zone=&repo=&tag=.
func (s *server) removePin(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	p := admin.Pin{Zone: q.Get("zone"), Repo: q.Get("repo"), Tag: q.Get("tag")}
	done, err := s.Admin.RemovePin(r.Context(), visitOf(r).name, p)
	if err != nil {
		return err
	}
	visitOf(r).subject = p.String()
	return writeJSON(w, http.StatusOK, done)
}

// pinStatus answers GET /flotilla/v1/pins/status.
func (s *server) pinStatus(w http.ResponseWriter, r *http.Request) error {
	status, err := s.Admin.PinStatus(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, status)
}
