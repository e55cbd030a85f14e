package failover

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Describe returns the preview of a failover to zone, or its progress or result. It changes nothing. Its error is the
// refusal that Start would give.
func (s *Service) Describe(ctx context.Context, zone string, without []string) (admin.Failover, error) {
	if result, hasHappened := s.describeResult(ctx, zone); hasHappened {
		return result, nil
	}
	if !s.hasMetadata() {
		return admin.Failover{}, newRefusal("this node has no metadata: ask another survivor")
	}
	members := s.cfg.Catalog.Members()
	if err := checkCommandNames(members, zone, without); err != nil {
		return admin.Failover{}, err
	}

	v := s.surveyMembers(ctx, listIDs(members), nil)
	if s.isRunningCommand(v) {
		return s.describeSurvey(v, admin.FailoverRunning, zone), nil
	}

	// Only now is it known which members each survivor must try to reach.
	preview := s.describeSurvey(v, admin.FailoverPossible, zone)
	if _, err := v.chooseForCommand(zone, without); err != nil {
		return admin.Failover{}, err
	}
	v, chosen, err := s.confirmPreview(ctx, preview.ToRequest(without))
	if err != nil {
		return admin.Failover{}, err
	}

	preview.NewestLog = chosen.Name
	preview.Abandoned = chosen.Command.Abandoned
	preview.MayLosePushes = v.mayLosePushes(s.cfg.Catalog.Cluster().SurviveZone)
	return preview, nil
}

// Start passes a previewed failover to the node with the newest log, which carries it out after Config.SettleDelay.
func (s *Service) Start(ctx context.Context, request admin.FailoverRequest) (admin.Failover, error) {
	if result, hasHappened := s.describeResult(ctx, request.Zone); hasHappened {
		return result, nil
	}
	if err := checkCommandNames(s.cfg.Catalog.Members(), request.Zone, request.Without); err != nil {
		return admin.Failover{}, err
	}

	v, chosen, err := s.confirmPreview(ctx, request)
	switch {
	case err != nil && s.isRestarting():
		err = nil
	case err != nil:
	case chosen.ID == s.cfg.ID:
		err = s.acceptCommand(request)
	default:
		if err = s.callMember(ctx, http.MethodPut, chosen.ID, request, new(struct{})); err != nil {
			err = newRefusal("%s has the newest log, but did not take the request: %v", chosen.Name, err)
		}
	}
	if err != nil {
		return admin.Failover{}, err
	}
	return s.describeSurvey(v, admin.FailoverRunning, request.Zone), nil
}

func (s *Service) isRunningCommand(v survey) bool {
	return s.isRestarting() || slices.ContainsFunc(v.nodes, func(n nodeState) bool { return n.Command != nil && n.Command.HasCommand })
}

// isRestarting reports whether the survivors are about to restart, or are doing so. Their silence means nothing then.
func (s *Service) isRestarting() bool {
	agreedAt := s.agreedAt.Load()
	return agreedAt != nil && time.Since(*agreedAt) < planTTL && s.cfg.Catalog.Status().Leader == ""
}

func (s *Service) describeSurvey(v survey, state, zone string) admin.Failover {
	f := admin.Failover{State: state, Zone: zone, Epoch: s.cfg.Catalog.Cluster().Epoch.String()}
	var kept, removed []Node
	for _, m := range v.members {
		if v.hasAnswered(m.ID) {
			kept = append(kept, NewNode(m))
		} else {
			removed = append(removed, NewNode(m))
		}
	}
	f.Kept = describeNodes(kept)
	f.Removed = describeNodes(removed)

	for _, n := range v.nodes {
		if n.Command != nil && n.Command.LastContact.After(f.LastContact) {
			f.LastContact = n.Command.LastContact.UTC()
		}
	}
	return f
}

// describeResult returns the state of the failover to zone with which this epoch began. That failover is history once
// another node has joined, or the leader is lost again.
func (s *Service) describeResult(ctx context.Context, zone string) (f admin.Failover, hasHappened bool) {
	origin := s.cfg.LoadOrigin()
	if origin == nil || origin.Zone == "" || origin.Zone != zone || s.cfg.Catalog.Status().Leader == "" {
		return f, false
	}

	members := s.cfg.Catalog.Members()
	isNew := func(m metadata.Member) bool {
		return !slices.ContainsFunc(origin.Kept, func(kept Node) bool { return kept.ID == m.ID })
	}
	if slices.ContainsFunc(members, isNew) {
		return f, false
	}

	f = admin.Failover{
		State: admin.FailoverDone, Zone: zone, Epoch: origin.Epoch.String(),
		Removed: describeNodes(origin.Removed), NewestLog: origin.Kept[0].Name, Backup: origin.Backup,
	}
	v := s.surveyMembers(ctx, listIDs(members), nil)
	var kept []Node
	for _, m := range members {
		kept = append(kept, NewNode(m))
	}
	f.Kept = describeNodes(kept)

	for i := range f.Kept {
		f.Kept[i].Writable = slices.ContainsFunc(v.nodes, func(n nodeState) bool {
			return n.ID == f.Kept[i].ID && n.Command != nil && n.Command.IsWritable
		})
		if !f.Kept[i].Writable {
			f.State = admin.FailoverRunning
		}
	}
	return f, true
}

// describeNodes returns nodes sorted by name, and never nil.
func describeNodes(nodes []Node) []admin.FailoverNode {
	described := []admin.FailoverNode{}
	for _, n := range nodes {
		described = append(described, admin.FailoverNode{ID: n.ID, Name: n.Name, Zone: n.Zone})
	}
	slices.SortFunc(described, func(a, b admin.FailoverNode) int { return strings.Compare(a.Name, b.Name) })
	return described
}
