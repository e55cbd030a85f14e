package download

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/plan"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

const (
	// imagePlannerKey ranks the nodes of a zone as planners. One node plans all images, so that two queues do not start at
	// the same holder. A lone blob is planned by its zone head, which holds it.
	imagePlannerKey digest.Digest = "sha256:0000000000000000000000000000000000000000000000000000000000000000"
	// plannerTimeout is how long a node that receives nothing waits for a plan before it turns to the next planner. Other
	// nodes wait longer, because their own downloads may be delaying the answer.
	plannerTimeout = 1500 * time.Millisecond
	// surveyTimeout is how long a queue waits for the nodes of the zone to say which layers they hold.
	surveyTimeout = 500 * time.Millisecond
)

// requestPlan sends a report to a planner, which may be this node.
func (svc *Service) requestPlan(ctx context.Context, planner string, image digest.Digest, r plan.Report) (plan.Plan, error) {
	if planner == svc.self.ID {
		return svc.answerReport(ctx, image, svc.self.ID, r), nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	received := svc.inbound.total.Load()
	timer := time.AfterFunc(plannerTimeout, func() {
		if svc.inbound.total.Load() == received {
			svc.peers.MarkUnresponsive(planner)
			cancel()
		}
	})
	defer timer.Stop()
	var answer plan.Plan
	err := svc.peers.CallJSON(ctx, svc.self.Timeouts.Answer, planner, "/blobs/"+image.String()+"/plan", r, &answer)
	return answer, err
}

// serveReport answers the report of a node that considers this one the planner.
func (svc *Service) serveReport(w http.ResponseWriter, r *http.Request) error {
	image, node, err := svc.parseQueueRequest(r)
	if err != nil {
		return err
	}
	var report plan.Report
	if err := json.NewDecoder(io.LimitReader(r.Body, 2*peers.MaxMessageSize)).Decode(&report); err != nil {
		return oci.ErrUnsupported.Because("the report of a pull cannot be parsed")
	}
	for _, layer := range report.Layers {
		if _, err := oci.ParseDigest(layer.Digest.String()); err != nil {
			return err
		}
	}
	omitOptionalHeaders(w)
	_ = json.NewEncoder(w).Encode(svc.answerReport(r.Context(), image, node, report)) // fails only if the peer has gone
	return nil
}

// parseQueueRequest returns the image that r names, and the caller, which must be in this zone.
func (svc *Service) parseQueueRequest(r *http.Request) (image digest.Digest, node string, err error) {
	image, err = oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return "", "", err
	}
	n, isKnown := svc.self.Members.Ring().Node(peer.Caller(r.Context()))
	if !isKnown || n.Zone != svc.self.Zone {
		return "", "", oci.ErrUnsupported.Because("only a member of this zone can join the queue of an image")
	}
	return image, n.ID, nil
}

// answerReport returns the plan for a node's pull. A lone blob that this node lacks gets none, because it may have to enter
// the zone first.
func (svc *Service) answerReport(ctx context.Context, image digest.Digest, node string, r plan.Report) plan.Plan {
	if len(r.Layers) > 0 && r.Layers[0].Digest == image && !svc.local.Has(image) {
		return plan.Plan{}
	}
	r.Layers = slices.Clone(r.Layers)
	for i, layer := range r.Layers {
		r.Layers[i].Head = svc.localZoneHead(layer.Digest)
	}
	survey, isNew := svc.planner.Record(image, node, r, time.Now())
	for _, move := range svc.planner.TakeMoves(image) {
		svc.self.Log.Info("a node moves to the end of a queue", "node", move.Node, "reason", move.Reason, "queue", image,
			"inflow", move.Inflow, "fastest", move.Fastest, "trial", r.TrialSpeed)
	}
	if isNew {
		svc.findHolders(context.WithoutCancel(ctx), image, node, survey) // other requests wait for it too
	}
	if survey != nil {
		select {
		case <-survey.Done:
		case <-ctx.Done():
		}
	}
	return svc.planner.Answer(image, node, time.Now())
}

// findHolders carries out a survey for the node requester. The owners of a lone blob are not asked: if this node holds it,
// they probably do too.
func (svc *Service) findHolders(ctx context.Context, image digest.Digest, requester string, survey *plan.Survey) {
	defer func() { svc.planner.EndSurvey(survey, time.Now()) }()
	var digests []digest.Digest
	for _, layer := range survey.Layers {
		digests = append(digests, layer.Digest)
	}
	addHolder := func(n ring.Node, held []digest.Digest) (isEnough bool) {
		var layers plan.LayerSet
		for _, d := range held {
			layers.Add(slices.Index(digests, d))
		}
		return svc.planner.AddHolder(survey, n.ID, layers, time.Now())
	}
	own, _ := svc.HeldBy(ctx, svc.self.ID, digests) // fails only with ctx
	isEnough := addHolder(ring.Node{ID: svc.self.ID}, own)
	if digests[0] == image {
		for _, id := range svc.listOtherOwners(image, requester) {
			addHolder(ring.Node{ID: id}, own)
		}
		return
	}
	if isEnough {
		return
	}
	asked := map[ring.Node][]digest.Digest{}
	for _, n := range svc.peers.ZonePeers() {
		asked[n] = digests
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	svc.AskForHoldings(ctx, asked, addHolder)
}
