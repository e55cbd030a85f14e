package failover

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
)

// These query parameters of Path ask for a commandState, and name the members that the node must try to reach first.
const (
	commandParam = "command"
	probeParam   = "probe"
)

// answerTimeout is how long a member may take to answer before it counts as lost. It allows for a new connection by
// satellite. probeTimeout is the further time for a member that tries to reach the lost ones.
const (
	answerTimeout = 4 * time.Second
	probeTimeout  = 3 * time.Second
)

// commandState is the part of a node's report that flotilla failover needs.
type commandState struct {
	Reaches  []string `json:"reaches,omitempty"`  // UUIDs of the probed members that have answered
	Promised []string `json:"promised,omitempty"` // the result of Records.listPromises

	IsWritable  bool      `json:"writable,omitempty"`
	LastContact time.Time `json:"lastContact"` // the node had all of the log at this time

	HasCommand bool   `json:"hasCommand,omitempty"` // the node is carrying out a command
	Abandoned  string `json:"abandoned,omitempty"`  // why it has lately given one up
}

// reportForCommand returns this node's state, after it has tried to reach the members lost.
func (s *Service) reportForCommand(ctx context.Context, lost []string) (nodeState, error) {
	report := new(commandState)
	answers, _ := peer.Gather(ctx, lost, nil, probeTimeout, func(ctx context.Context, id string) (bool, error) {
		return s.cfg.IsRunning(ctx, id), nil
	})
	for _, a := range answers {
		if a.Value {
			report.Reaches = append(report.Reaches, a.Member)
		}
	}

	// The state is read after the probes, so that it is as new as can be.
	state, err := s.ownState(ctx)
	state.Command = report
	report.Promised = s.cfg.Records.listPromises(s.cfg.Catalog.Cluster().Epoch)
	report.LastContact = s.findLastContact()
	report.HasCommand, report.Abandoned = s.command.describeState()
	if state.HasLeader {
		limited, cancel := context.WithTimeout(ctx, answerTimeout/2)
		defer cancel()
		report.IsWritable = s.cfg.CheckWritable(limited) == nil
	}
	return state, err
}

// findLastContact returns when this node last heard from a leader. A node that has started since then knows only the time
// of its last command.
func (s *Service) findLastContact() time.Time {
	heard := time.Now().Add(-s.cfg.Catalog.Status().LastContact)
	if heard.After(s.openedAt) {
		return heard
	}
	return s.cfg.Catalog.LogTime()
}

// surveyMembers asks the members ids for their state, and lets each of them try to reach the members lost. It goes by
// the metadata and not by gossip, which needs up to a minute to notice a loss or a return.
func (s *Service) surveyMembers(ctx context.Context, ids, lost []string) survey {
	timeout := answerTimeout
	if len(lost) > 0 {
		timeout += probeTimeout
	}

	path := Path + "?" + url.Values{commandParam: {""}, probeParam: lost}.Encode()
	answers, failures := peer.Gather(ctx, ids, nil, timeout, func(ctx context.Context, id string) (state nodeState, err error) {
		if id == s.cfg.ID {
			return s.reportForCommand(ctx, lost)
		}
		err = peer.Call(ctx, s.cfg.Client, peer.Request{Method: http.MethodGet, Node: id, Path: path, Join: true}, &state)
		state.ID = id
		return state, err
	})

	v := survey{members: s.cfg.Catalog.Members(), voters: s.cfg.Catalog.Status().Voters}
	for _, a := range answers {
		v.nodes = append(v.nodes, a.Value)
	}

	// A node that answers with an error is not lost. It lacks the route, or cannot read its log.
	for _, f := range failures {
		status := peer.StatusCode(f.Err)
		i := slices.IndexFunc(v.members, func(m metadata.Member) bool { return m.ID == f.Member })
		if status == 0 || i < 0 {
			continue
		}
		state := nodeState{ID: f.Member, Name: v.members[i].Name, Zone: v.members[i].Zone}
		if status != http.StatusNotFound {
			state.Command = new(commandState)
		}
		v.nodes = append(v.nodes, state)
	}
	return v
}

// CheckSurvivorsAreBack returns an error while a member has no leader shortly after this node has restarted for a
// recovery. The others restart later, and pushes need copies on them.
func (s *Service) CheckSurvivorsAreBack(ctx context.Context) error {
	if s.areSurvivorsBack.Load() || !s.cfg.Clients.IsRestartExpected() {
		return nil
	}

	others := slices.DeleteFunc(listIDs(s.cfg.Catalog.Members()), func(id string) bool { return id == s.cfg.ID })
	silent := peer.Broadcast(ctx, others, nil, answerTimeout, func(ctx context.Context, id string) error {
		// Copies are placed and counted by gossip, which sees a restart a little later than Raft does.
		if !slices.ContainsFunc(s.cfg.Peers(), func(p gossip.Peer) bool { return p.ID == id }) {
			return errors.New("it seems down")
		}

		var state nodeState
		if err := s.callMember(ctx, http.MethodGet, id, nil, &state); err != nil {
			return err
		}
		if !state.HasLeader || state.Index == 0 {
			return errors.New("it has not caught up")
		}
		return nil
	})
	if len(silent) > 0 {
		v := survey{members: s.cfg.Catalog.Members()}
		return oci.ErrUnavailable.Because("%s has not rejoined the mesh after the failover yet", v.nameMember(silent[0].Member))
	}
	s.areSurvivorsBack.Store(true)
	return nil
}

func listIDs(members []metadata.Member) (ids []string) {
	for _, m := range members {
		ids = append(ids, m.ID)
	}
	return ids
}
