package running

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// PeerPath is the peer route that returns a member's memberView.
const PeerPath = "/node/machines"

const (
	gatherTimeout     = 2 * time.Second
	maxMemberViewSize = 64 << 20
)

// memberView has the reports that only one member knows. It has each image once, because most machines run the same ones.
type memberView struct {
	Images   []reportedImage `json:"images,omitempty"`
	Machines []machineView   `json:"machines,omitempty"`
	Failures []fetchFailure  `json:"failures,omitempty"` // only from the leader
}

type machineView struct {
	machineState
	Age    time.Duration `json:"age"`              // not a time, because the members' clocks may differ
	Images []int         `json:"images,omitempty"` // indexes of memberView.Images
	// Pods has the names of pods by their position in Images. It has them only for the first few machines with each image.
	Pods map[int]string `json:"pods,omitempty"`
}

type fetchFailure struct {
	Image image  `json:"image"`
	Cause string `json:"cause"`
}

// ServePeer serves PeerPath.
func (s *Service) ServePeer(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(s.buildMemberView()) // fails only if the peer has disconnected
}

func (s *Service) buildMemberView() (view memberView) {
	now := s.cfg.Now()
	indexes := map[reportedImage]int{}
	uses := map[reportedImage]int{}
	for _, r := range slices.SortedFunc(slices.Values(s.reports.listCurrent(now)), (*report).compare) {
		m := machineView{machineState: r.machineState, Age: now.Sub(r.received), Pods: map[int]string{}}
		for position, one := range r.images {
			pod := one.pod
			one.pod = ""
			uses[one]++
			if pod != "" && uses[one] <= maxNamedMachines {
				m.Pods[position] = pod
			}

			if _, isListed := indexes[one]; !isListed {
				indexes[one] = len(view.Images)
				view.Images = append(view.Images, one)
			}
			m.Images = append(m.Images, indexes[one])
		}
		view.Machines = append(view.Machines, m)
	}
	if s.cfg.IsLeader() {
		for i, state := range s.fetches.copyStates() {
			if state.failure != "" {
				view.Failures = append(view.Failures, fetchFailure{i, state.failure})
			}
		}
	}
	return view
}

// meshView is the merged views of all members.
type meshView struct {
	reports  map[machineID]*report // the latest of each machine
	failures map[image]string
	silent   []string // sorted names of the members that did not answer
}

func (s *Service) gatherReports(ctx context.Context) meshView {
	all := meshView{reports: map[machineID]*report{}, failures: map[image]string{}}
	all.merge(s.buildMemberView(), s.cfg.Now())
	others := slices.DeleteFunc(slices.Clone(s.cfg.Catalog.Members()), func(m metadata.Member) bool { return m.ID == s.cfg.ID })
	alive := s.cfg.Alive()
	isDown := func(m metadata.Member) bool { return !slices.Contains(alive, m.ID) }
	answers, silent := peer.Gather(ctx, others, isDown, gatherTimeout, s.fetchMemberView)
	for _, a := range answers {
		all.merge(a.Value, s.cfg.Now())
	}
	for _, failure := range silent {
		all.silent = append(all.silent, failure.Member.Name)
	}
	slices.Sort(all.silent)
	return all
}

func (s *Service) fetchMemberView(ctx context.Context, m metadata.Member) (view memberView, err error) {
	request := peer.Request{Method: http.MethodGet, Node: m.ID, Path: PeerPath, MaxResponse: maxMemberViewSize}
	err = peer.Call(ctx, s.cfg.Client, request, &view)
	return view, err
}

func (v *meshView) merge(view memberView, now time.Time) {
	for _, m := range view.Machines {
		r := &report{machineState: m.machineState, received: now.Add(-m.Age)}
		for position, n := range m.Images {
			if n >= 0 && n < len(view.Images) {
				one := view.Images[n]
				one.pod = m.Pods[position]
				r.images = append(r.images, one)
			}
		}
		if other := v.reports[m.machineID]; other != nil && other.received.After(r.received) {
			v.reports[m.machineID] = other.withImagesOf(r)
		} else {
			v.reports[m.machineID] = r.withImagesOf(other)
		}
	}
	for _, f := range view.Failures {
		v.failures[f.Image] = f.Cause
	}
}
