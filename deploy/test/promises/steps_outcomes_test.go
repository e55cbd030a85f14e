//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
)

// failPushes makes a node's uploads fail for a cause that no check looks for. Its status and its metrics must say
// so while it stays ready, and stop after the repair. Meanwhile balancers must prefer another node of its zone.
func (w *world) failPushes(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	temporaryFiles := filepath.Join(m.Data, "fills")
	aside := temporaryFiles + ".aside"
	if err := cmp.Or(os.Rename(temporaryFiles, aside), os.WriteFile(temporaryFiles, nil, 0o600)); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	verdict := poll(ctx, healingTimeout, func() error {
		if m.registry.push(ctx, s.repo, s.tag, buildImage(s.image)) == nil {
			return errors.New("the push has succeeded")
		}
		return cmp.Or(checkPushesReported(ctx, m, true), w.checkPreferredNodes(ctx, m, true))
	})
	if err := cmp.Or(os.Remove(temporaryFiles), os.Rename(aside, temporaryFiles)); err != nil {
		return fmt.Errorf("%w: %v", errStuck, err)
	}
	if verdict != nil {
		return &violation{claimOutcomes, verdict}
	}
	if err := w.pushImage(ctx, s); err != nil {
		return err
	}
	if err := poll(ctx, healingTimeout, func() error {
		return cmp.Or(checkPushesReported(ctx, m, false), w.checkPreferredNodes(ctx, m, false))
	}); err != nil {
		return &violation{claimOutcomes, err}
	}
	w.tally.add(string(claimOutcomes), 0, 1)
	return nil
}

// checkPushesReported returns an error unless m is ready, and its health and metrics agree with areFailing.
func checkPushesReported(ctx context.Context, m *machine, areFailing bool) error {
	status, statusErr := m.admin.Status(ctx)
	metrics, metricsErr := m.registry.send(ctx, http.MethodGet, "/metrics", blob{})
	_, readyErr := m.registry.send(ctx, http.MethodGet, "/readyz", blob{})
	if err := errors.Join(statusErr, metricsErr, readyErr); err != nil {
		return err
	}
	isExported := strings.Contains(string(metrics), `flotilla_warnings{code="pushes-failing",severity="critical"} 1`)
	if claimsService(status) == areFailing || isExported != areFailing {
		return fmt.Errorf("pushes fail: %v; but the health is %q, and the metrics warn: %v", areFailing, status.Health, isExported)
	}
	return nil
}

// checkPreferredNodes returns an error unless all nodes of the zone of m pass the balancer's check, except for a sick m
// that is not alone there.
func (w *world) checkPreferredNodes(ctx context.Context, m *machine, isSick bool) error {
	zone := w.machinesAt(m.Zone)
	for _, o := range zone {
		mustYield := isSick && o == m && len(zone) > 1
		_, err := o.registry.send(ctx, http.MethodGet, "/readyz?preferred", blob{})
		if isYielding := statusOf(err) == http.StatusServiceUnavailable; isYielding != mustYield {
			return fmt.Errorf("%s must yield its clients: %v; but its check gives the error %v", o.Name, mustYield, err)
		}
	}
	return nil
}
