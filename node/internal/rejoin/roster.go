package rejoin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// RosterPath is the peer route that returns the current members.
const RosterPath = "/node/roster"

// roster is the response of RosterPath.
type roster struct {
	Mesh    string            `json:"mesh"`
	Epoch   metadata.Epoch    `json:"epoch"`
	Leader  string            `json:"leader"`
	Members []metadata.Member `json:"members"`
}

// RosterHandler serves RosterPath. Only members may be able to reach it.
func (s *Service) RosterHandler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := s.cfg.Catalog.Sync(r.Context()); err != nil {
			writeError(w, err)
			return
		}
		current := roster{Leader: s.cfg.Catalog.Status().Leader, Members: s.cfg.Catalog.Members()}
		current.Mesh, current.Epoch = s.cfg.Mesh()
		if !hasMember(current.Members, s.cfg.ID) {
			writeError(w, oci.ErrUnavailable.Because("this node is no longer a member"))
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(current) // if the caller is gone, it will retry
	}
}

// fetchRoster returns the members according to the node source, if they pass checkRoster.
func (s *Service) fetchRoster(ctx context.Context, source string) (r roster, err error) {
	err = peer.Call(ctx, s.cfg.Client, peer.Request{Method: http.MethodGet, Node: source, Path: RosterPath}, &r)
	if err == nil {
		err = s.checkRoster(r, source)
	}
	if err != nil {
		return roster{}, fmt.Errorf("ask node %s: %w", source, err)
	}
	return r, nil
}

// checkRoster returns an error unless r can be a later state of this node's own metadata.
func (s *Service) checkRoster(r roster, source string) error {
	if mesh, epoch := s.cfg.Mesh(); r.Mesh != mesh || r.Epoch != epoch {
		return errors.New("it belongs to another mesh, or to another epoch of this one")
	}
	for _, id := range []string{s.cfg.ID, source, r.Leader} {
		if !hasMember(r.Members, id) {
			return errors.New("its members do not include this node, itself and the leader")
		}
	}
	keys := map[string][]byte{}
	for _, m := range s.cfg.Catalog.Members() {
		keys[m.ID] = m.Key
	}
	for _, m := range r.Members {
		if key, isKnown := keys[m.ID]; isKnown && !bytes.Equal(key, m.Key) {
			return fmt.Errorf("it lists another key for member %s", m.ID)
		}
		switch removed, err := s.cfg.Catalog.WasRemoved(m.ID); {
		case err != nil:
			return err
		case removed:
			return fmt.Errorf("it lists member %s, which was removed", m.ID)
		}
	}
	return nil
}
