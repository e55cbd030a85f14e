//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

var lastBackupMetric = regexp.MustCompile(`(?m)^flotilla_backup_last_timestamp_seconds .*`)

// checkBackupCounts writes a backup to a full disk or to a file, as how says. Only the one that is stored may renew the
// metric. That has whole seconds, so a script takes no other backup before.
func (w *world) checkBackupCounts(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	readMetric := func() (string, error) {
		body, err := m.registry.at(m).send(ctx, http.MethodGet, "/metrics", blob{})
		return string(lastBackupMetric.Find(body)), err
	}
	before, err := readMetric()
	if err != nil {
		return err
	}
	hasRoom := s.how != "full"
	path := "/dev/full"
	if hasRoom {
		path = filepath.Join(w.dir, "counted.tar")
	}
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	var messages strings.Builder
	cmd := w.prepareCommand(ctx, m, []string{"FLOTILLA_SECRET_FILE=" + m.SecretFile}, "backup -")
	cmd.Stdout = file
	cmd.Stderr = &messages
	if err := cmd.Run(); err != nil && !strings.Contains(messages.String(), "no space left") {
		return errors.Join(err, errors.New(messages.String()))
	}
	return w.expect(ctx, claimMonitor, func() error {
		after, err := readMetric()
		if err == nil && ((after != before) != hasRoom || cmd.ProcessState.Success() != hasRoom) {
			return fmt.Errorf("a backup to %s ended with %v, and the metric went from %q to %q", path, cmd.ProcessState, before, after)
		}
		return err
	})
}
