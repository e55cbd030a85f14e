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
// so while it stays ready, and stop after the repair.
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
		return checkPushesReported(ctx, m, true)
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
	if err := poll(ctx, healingTimeout, func() error { return checkPushesReported(ctx, m, false) }); err != nil {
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
	if (status.Health != "ok") != areFailing || isExported != areFailing {
		return fmt.Errorf("pushes fail: %v; but the health is %q, and the metrics warn: %v", areFailing, status.Health, isExported)
	}
	return nil
}
