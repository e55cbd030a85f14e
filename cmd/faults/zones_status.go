package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// meshStatus holds the promises of GET /flotilla/v1/status. It is decoded here, and not with the
// product's types, so that a renamed field fails the run.
type meshStatus struct {
	Health string `json:"health"`
	Leader string `json:"leader"`
	Votes  struct {
		Spare       int      `json:"spare"`
		NeededZones []string `json:"neededZones"`
		Survives    struct {
			AnyNodes int      `json:"anyNodes"`
			Nodes    []string `json:"nodes"`
			Zones    []string `json:"zones"`
			Domains  []string `json:"domains"` // each "zone/domain"
		} `json:"survives"`
	} `json:"votes"`
	// VotesMoving is absent once the votes are where the leader wants them.
	VotesMoving json.RawMessage `json:"votesMoving"`
	Zones       []zoneStatus    `json:"zoneStatus"`
	Members     []struct {
		Name  string `json:"name"`
		Role  string `json:"role"`
		State string `json:"state"`
	} `json:"members"`
	BrokenLinks []struct {
		From struct{ Zone string } `json:"from"`
		To   struct{ Zone string } `json:"to"`
	} `json:"brokenLinks"`
	Warnings []struct {
		Code    string `json:"code"`
		Message string `json:"message"`
	} `json:"warnings"`
}

// recoveryLoss is the code of the warning that a mesh lacks changes.
const recoveryLoss = "recovery-loss"

// listLossWarnings returns the messages of the warnings with the code recoveryLoss.
func (s meshStatus) listLossWarnings() (messages []string) {
	for _, warning := range s.Warnings {
		if warning.Code == recoveryLoss {
			messages = append(messages, warning.Message)
		}
	}
	return messages
}

func (s meshStatus) hasMemberUp(name string) bool {
	for _, m := range s.Members {
		if m.Name == name && m.State == "up" && m.Role != "joining" {
			return true
		}
	}
	return false
}

// zoneStatus is the status of one zone. A nil number is unknown.
type zoneStatus struct {
	Name          string `json:"name"`
	PushesSurvive bool   `json:"pushesSurvive"`
	OnlyHere      *int64 `json:"onlyHere"`
	LogLag        *int64 `json:"logLag"`
}

func isZero(n *int64) bool { return n != nil && *n == 0 }

// readStatus asks a node for the status as an operator does.
func (w *world) readStatus(ctx context.Context, n *rig.Node) (s meshStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	a, err := w.operate(ctx, n, http.MethodGet, "/flotilla/v1/status", http.StatusOK)
	if err != nil {
		return s, fmt.Errorf("status of %s: %w", n.Name, err)
	}
	return s, json.Unmarshal(a.body, &s)
}

// hasNothingOnlyIn reports whether status promises that the loss of a zone loses no blob and no name.
func (s meshStatus) hasNothingOnlyIn(zone string) bool {
	return slices.ContainsFunc(s.Zones, func(z zoneStatus) bool { return z.Name == zone && isZero(z.OnlyHere) }) &&
		slices.ContainsFunc(s.Zones, func(z zoneStatus) bool { return z.Name != zone && isZero(z.LogLag) })
}

// checkHealthy returns an error unless status shows a whole mesh of so many members.
func (s meshStatus) checkHealthy(members int) error {
	// The warning of a loss is the health for a week, unless the mesh has another problem.
	isHealth := func(message string) bool { return strings.HasSuffix(s.Health, message) }
	if s.Health != "ok" && !slices.ContainsFunc(s.listLossWarnings(), isHealth) {
		return errors.New("health: " + s.Health)
	}
	if len(s.Members) != members || len(s.BrokenLinks) > 0 {
		return fmt.Errorf("status lists %d members and %d broken links", len(s.Members), len(s.BrokenLinks))
	}
	if s.VotesMoving != nil {
		return fmt.Errorf("the votes are moving: %s", s.VotesMoving)
	}
	for _, m := range s.Members {
		if m.State != "up" || m.Role == "joining" {
			return fmt.Errorf("%s is %s and %s", m.Name, m.State, m.Role)
		}
	}
	return nil
}

// checkProtected returns an error unless status promises what "survive zone" is for: nothing
// exists in one zone only, and with three zones pushes survive the loss of each.
func (s meshStatus) checkProtected(zones int) error {
	if len(s.Zones) != zones {
		return fmt.Errorf("status lists %d of %d zones", len(s.Zones), zones)
	}
	for _, z := range s.Zones {
		if !s.hasNothingOnlyIn(z.Name) || (zones > 2 && !z.PushesSurvive) {
			text, _ := json.Marshal(s.Zones) // only strings, numbers and booleans
			return fmt.Errorf("zone %s: %s", z.Name, text)
		}
	}
	return nil
}

// awaitProtection waits until status says that a mesh with "survive zone" is ready to lose any zone.
func (w *world) awaitProtection(ctx context.Context) error {
	return w.awaitStatus(ctx, "status says that the loss of any zone is survived", func(s meshStatus) error {
		return s.checkProtected(len(zoneNames(w.mesh)))
	})
}

// steadyFor is how long roles must stay as they are before a run relies on them: votes move one
// at a time.
const steadyFor = 2 * time.Second

// awaitStatus waits until status shows a healthy mesh that passes check, and whose roles are steady.
func (w *world) awaitStatus(ctx context.Context, what string, check func(meshStatus) error) error {
	var roles string
	var since time.Time
	return poll(ctx, 2*time.Minute, what, func(ctx context.Context) error {
		s, err := w.readStatus(ctx, w.mesh[0])
		if err != nil {
			return err
		}
		if now := fmt.Sprint(s.Members); now != roles {
			roles = now
			since = time.Now()
		}
		if err := errors.Join(s.checkHealthy(len(w.mesh)), check(s)); err != nil {
			return err
		}
		if time.Since(since) < steadyFor {
			return errors.New("the roles keep changing: " + roles)
		}
		return nil
	})
}

// awaitHealth waits until the mesh is whole, and meets its topology's goal.
func (w *world) awaitHealth(ctx context.Context) error {
	if w.topology.survivesZone {
		return w.awaitProtection(ctx)
	}
	return w.awaitStatus(ctx, "the mesh is healthy", func(meshStatus) error { return nil })
}

// applyGoal waits for the effect of the goal that the topology asks for. "survive zone" must come without a setting.
func (w *world) applyGoal(ctx context.Context) error {
	if !w.topology.survivesZone {
		if err := w.changeSetting(ctx, w.mesh[0], "survive", "node"); err != nil {
			return err
		}
	}
	return w.awaitHealth(ctx)
}
