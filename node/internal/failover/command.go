package failover

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// commandTTL is how long a command may take, and how long the reason for giving it up is shown.
const commandTTL = time.Minute

// command is a request of flotilla failover, at the node that will recover the mesh. It is never stored, so that it
// cannot act in a later outage.
type command struct {
	admin.FailoverRequest
	id         string // the recovery ID
	receivedAt time.Time
	backup     string // the result of Config.SaveBackup; it belongs to CheckCommand
}

// commandSlot holds the only command of a node.
type commandSlot struct {
	mu          sync.Mutex
	current     *command
	abandoned   string
	abandonedAt time.Time
}

// add stores request, unless the slot has one. It reports whether the slot then has a command that keeps the same nodes.
func (c *commandSlot) add(request admin.FailoverRequest) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current == nil {
		c.current = &command{FailoverRequest: request, id: "failover-" + rand.Text(), receivedAt: time.Now()}
		c.abandoned = ""
	}
	return c.current.Zone == request.Zone && isSameSet(c.current.Keep, request.Keep)
}

func (c *commandSlot) get() *command {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current
}

func (c *commandSlot) abandon(reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current = nil
	c.abandoned = reason
	c.abandonedAt = time.Now()
}

func (c *commandSlot) describeState() (hasCommand bool, abandoned string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.abandonedAt) < commandTTL {
		abandoned = c.abandoned
	}
	return c.current != nil, abandoned
}

// serveCommand takes the command from the node that the operator has asked.
func (s *Service) serveCommand(r *http.Request) (struct{}, error) {
	var request admin.FailoverRequest
	if json.NewDecoder(http.MaxBytesReader(nil, r.Body, maxPromiseSize)).Decode(&request) != nil {
		return struct{}{}, oci.ErrDenied.Because("invalid failover request")
	}
	return struct{}{}, s.acceptCommand(request)
}

func (s *Service) acceptCommand(request admin.FailoverRequest) error {
	if !s.command.add(request) {
		return newRefusal("%s is carrying out another failover: wait a minute, and repeat this command", s.cfg.Name)
	}
	s.cfg.Log.Warn("this node was asked to take over from a lost zone", "zone", request.Zone, "after", s.cfg.SettleDelay)
	return nil
}

// IsLeaderless reports whether this node had no leader at the last CheckCommand. It costs nearly nothing.
func (s *Service) IsLeaderless() bool { return s.isLeaderless.Load() }

// CheckCommand takes the next step of a command, if this node has one. Call it periodically, from one goroutine.
func (s *Service) CheckCommand(ctx context.Context) {
	s.isLeaderless.Store(s.cfg.Catalog.Status().Leader == "")
	c := s.command.get()
	if c == nil || s.cfg.Records.Plan() != nil {
		return
	}

	err := s.advanceCommand(ctx, c)
	if err == nil || ctx.Err() != nil {
		return
	}

	reason := err.Error()
	if refusal, ok := errors.AsType[*oci.Error](err); ok && errors.Is(err, oci.ErrConflict) {
		reason = refusal.Message
	}
	s.command.abandon(reason)
	s.cfg.Log.Warn("the failover was given up", "zone", c.Zone, "reason", reason)
}

// advanceCommand schedules the recovery once all conditions of c have held for Config.SettleDelay. An error ends c.
func (s *Service) advanceCommand(ctx context.Context, c *command) (err error) {
	if c.backup == "" {
		if c.backup, err = s.cfg.SaveBackup(ctx); err != nil {
			return newRefusal("%s cannot save a backup of its metadata: %v", s.cfg.Name, err)
		}
	}

	v, chosen, err := s.confirmPreview(ctx, c.FailoverRequest)
	if err != nil {
		return err
	}

	// The age is read after the survey, during which the process may have been suspended.
	switch age := time.Since(c.receivedAt); {
	case chosen.ID != s.cfg.ID:
		return newRefusal("%s has the newest log now: repeat this command", chosen.Name)
	case age > commandTTL:
		return newRefusal("the request has expired: repeat this command")
	case age < s.cfg.SettleDelay:
		return nil
	}

	plan := Plan{ID: c.id, Epoch: s.cfg.Catalog.Cluster().Epoch, Keep: v.otherSurvivors(), Zone: c.Zone, Backup: c.backup}
	if err := s.scheduleRecovery(ctx, plan, v.nodes, listIDs(v.listLost())); err != nil {
		return fmt.Errorf("no failover: %w", err)
	}
	return nil
}

// confirmPreview checks that request is still allowed, and would keep the same nodes. It returns the node that must
// carry it out.
func (s *Service) confirmPreview(ctx context.Context, request admin.FailoverRequest) (v survey, chosen nodeState, err error) {
	const changed = "the mesh has changed since the preview: repeat this command"
	members := listIDs(s.cfg.Catalog.Members())
	lost := slices.DeleteFunc(slices.Clone(members), func(id string) bool { return slices.Contains(request.Keep, id) })
	if request.Epoch != s.cfg.Catalog.Cluster().Epoch.String() || len(lost)+len(request.Keep) != len(members) || len(request.Keep) == 0 {
		return v, chosen, newRefusal(changed)
	}

	v = s.surveyMembers(ctx, request.Keep, lost)
	v.self.ID = s.cfg.ID
	if chosen, err = v.chooseForCommand(request.Zone, request.Without); err != nil {
		return v, chosen, err
	}
	if len(v.nodes) != len(request.Keep) {
		return v, chosen, newRefusal(changed)
	}
	return v, chosen, nil
}

func isSameSet(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
