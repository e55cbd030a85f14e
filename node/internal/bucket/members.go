package bucket

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// Path is the peer route that takes a memberRequest.
const Path = "/bucket"

const (
	// reportTimeout is how long status waits for a member, which answers from what it knows.
	reportTimeout = 2 * time.Second
	// checkTimeout exceeds the time after which a member's Reader gives up, so that its error arrives.
	checkTimeout   = 15 * time.Second
	maxRequestSize = 1 << 20
)

// memberRequest asks a member for a memberReport.
type memberRequest struct {
	Candidate *admin.Bucket `json:"candidate,omitempty"` // the report is about this bucket, and not the mesh's
	Probe     digest.Digest `json:"probe,omitempty"`     // the report is only about this object
	// HasNews means that the section, the marker or marks have changed. The member catches up, and starts a pass.
	HasNews       bool `json:"hasNews,omitempty"`
	HasFindings   bool `json:"hasFindings,omitempty"`   // like HasNews, but a pass starts only if they change anything
	HasWaiters    bool `json:"hasWaiters,omitempty"`    // a write at the sender waits for a save
	NeedsCapacity bool `json:"needsCapacity,omitempty"` // measuring it reads directories
}

type memberReport struct {
	Marker            markerCheck            `json:"marker"`
	IsProbed          bool                   `json:"isProbed,omitempty"` // the object of memberRequest.Probe has passed
	ObjectFault       string                 `json:"objectFault,omitempty"`
	MayLackReferences bool                   `json:"mayLackReferences,omitempty"`
	Capacity          int64                  `json:"capacity"`        // see Service.measureCapacity
	Room              int64                  `json:"room"`            // see Service.measureRoom
	Saver             admin.BucketSaverState `json:"saver,omitempty"` // the best state among the savers that poll this member
}

type memberAnswer = peer.Answer[metadata.Member, memberReport]

// Handler serves Path.
func (s *Service) Handler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var req memberRequest
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestSize)).Decode(&req); err != nil {
			writeError(w, oci.ErrUnsupported.Because("the request about the bucket is unreadable").Wrap(err))
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(s.answerMember(r.Context(), req)) // fails only if the peer has gone
	}
}

func (s *Service) answerMember(ctx context.Context, req memberRequest) memberReport {
	if req.Probe.Validate() == nil {
		return memberReport{IsProbed: s.probeDirectly(ctx, req.Probe)}
	}

	report := memberReport{MayLackReferences: s.cfg.Catalog.MayLackReferences()}
	if req.NeedsCapacity {
		report.Capacity = s.measureCapacity(ctx)
	}
	if req.Candidate != nil {
		report.Marker = s.readMarker(ctx, s.newTarget(*req.Candidate))
		return report
	}
	if req.HasNews || req.HasFindings {
		_ = s.syncCatalog(ctx) // otherwise Run and the next pass catch up
	}
	if req.HasNews {
		defer s.wakeRepairAndEviction()
	}
	t := s.current()
	if t == nil {
		return report
	}
	if req.HasWaiters {
		s.room.remoteWaiter.record()
	}
	report.Room = s.measureRoom()
	report.Saver = s.room.readLocalSaver()

	if req.HasNews {
		s.forgetReplacedSuspects(t)
	}

	report.Marker = s.lastMarker(ctx, t)
	if req.HasNews && report.Marker.State != markerOwn {
		report.Marker = s.checkMarker(ctx, t, 0)
	}
	report.ObjectFault = s.describeObjectFaults(t)
	return report
}

// askMembers asks all members, including this one, and returns the names of those that are down or do not answer.
func (s *Service) askMembers(ctx context.Context, req memberRequest) (answers []memberAnswer, silent []string) {
	timeout := reportTimeout
	if req.Candidate != nil {
		timeout = checkTimeout
	}
	members := slices.SortedFunc(slices.Values(s.cfg.Catalog.Members()), func(a, b metadata.Member) int { return cmp.Compare(a.Name, b.Name) })
	r := s.cfg.Ring()
	isDown := func(m metadata.Member) bool {
		n, _ := r.Node(m.ID)
		return n.Down
	}
	answers, failures := peer.Gather(ctx, members, isDown, timeout, func(ctx context.Context, m metadata.Member) (report memberReport, err error) {
		if m.ID == s.cfg.ID {
			return s.answerMember(ctx, req), nil
		}
		err = peer.Call(ctx, s.cfg.Peers, peer.Request{Node: m.ID, Path: Path, JSON: req, Idempotent: true}, &report)
		return report, err
	})
	for _, failure := range failures {
		silent = append(silent, failure.Member.Name)
	}
	return answers, silent
}

// requireMarker returns an error unless every member finds the marker of spec in one of the accepted states.
func (s *Service) requireMarker(ctx context.Context, spec admin.Bucket, accepted ...markerState) error {
	progress.BeginWait(ctx, "asking the members to read the bucket", checkTimeout)
	answers, silent := s.askMembers(ctx, memberRequest{Candidate: &spec})
	for _, a := range answers {
		if marker := a.Value.Marker; !slices.Contains(accepted, marker.State) {
			return oci.ErrDenied.Because("%s cannot use the bucket: %s", a.Member.Name, marker.Reason)
		}
	}
	if len(silent) > 0 {
		return oci.ErrDenied.Because("every member must show that it can read the bucket, but there is no answer from %s", health.AbbreviateNames(silent))
	}
	return nil
}
