package gossip_test

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestReportsReachOtherNodes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		cfg := memberConfig(t, 0)
		a, b := startMember(t, cfg), startMember(t, memberConfig(t, 1))
		join(t, b, a)
		publish := func(report string) {
			t.Helper()
			eventually(t, a, "the report is published", func() bool { return a.PublishReport(report) == nil })
			eventually(t, b, "the report arrives", func() bool { return b.Report(a.ID()) == report })
		}
		longest := strings.Repeat("x", a.MaxReportSize())
		if a.PublishReport(longest+"x") == nil {
			t.Error("a report beyond the limit was accepted")
		}
		publish(longest)
		publish("short")

		cfg.Meta.Level = 9
		if err := a.UpdateMeta(t.Context(), cfg.Meta); err != nil {
			t.Fatal(err)
		}
		eventually(t, b, "the new level", func() bool { return b.Peers()[0].Level == 9 })
		if got := b.Report(a.ID()); got != "short" {
			t.Errorf("after UpdateMeta the report is %q", got)
		}
		publish("")
	})
}
