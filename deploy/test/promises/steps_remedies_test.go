//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"fmt"
	"strings"
)

// renewExpiringRobot lets a robot near its expiry, and ends the warning with the command that it names.
func (w *world) renewExpiringRobot(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	awaitAdvice := func(isWanted bool) error {
		return require(ctx, func() error {
			status, err := m.admin.Status(ctx)
			if err != nil || strings.Contains(fmt.Sprint(status.Warnings), "flotilla robot rotate") != isWanted {
				return cmp.Or(err, fmt.Errorf("the warnings are %v", status.Warnings))
			}
			return nil
		})
	}
	if err := w.runCommandWith(ctx, m, nil, "login --password-stdin --username "+m.registry.account+" "+m.registry.url); err != nil {
		return err
	}
	if err := w.runCommandWith(ctx, m, nil, "robot add nightly --expires 8d"); err != nil {
		return err
	}
	if err := cmp.Or(w.passDays(ctx, step{how: "7"}), awaitAdvice(true)); err != nil {
		return err
	}
	if err := w.runCommandWith(ctx, m, nil, "robot rotate nightly"); err != nil {
		return err
	}
	return awaitAdvice(false)
}
