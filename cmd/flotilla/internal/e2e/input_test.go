package e2e

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

func TestSecondAddKeepsWhatItOmits(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a", Zone: "a"})
	n.run("user add ann --admin --password-stdin")
	describe := func() string { return n.run("get --all").stdout }

	for _, row := range []struct{ add, options, other, kept, clearing string }{
		{"upstream add 127.0.0.1:1", "--offline --allow app --deny hidden", "--username ann --password-stdin", "hidden", "--deny="},
		{"sync add 127.0.0.1:1/app", "--prune --tag v1", "--every 1h", "prune", "--prune=false"},
		{"webhook add ci", "--url http://127.0.0.1:1 --tag stable", "--batch 2", "stable", "--tag="},
		{"pin add --zone a --repo 127.0.0.1:1/app", "--copies 2", "--platform linux/arm64", "copies: 2", "--copies 1"},
		{"pin add --site shop --repo app", "--together", "--platform linux/arm64", "together", "--together=false"},
		{"team add pos", "--admin group:leads", "--folder till", "group:leads", "--admin="},
	} {
		for _, flags := range []string{row.options, row.other} {
			before := describe()
			got := n.run(row.add + " " + flags)
			if after := describe(); got.code != 0 || after == before || !strings.Contains(after, row.kept) {
				t.Errorf("%s %s: %+v, and the document is\n%s\nwant a change, with %s", row.add, flags, got, after, row.kept)
			}
		}

		got := n.run(row.add + " " + row.clearing)
		if after := describe(); got.code != 0 || strings.Contains(after, row.kept) {
			t.Errorf("%s %s: %+v, and the document is\n%s\nwant it without %s", row.add, row.clearing, got, after, row.kept)
		}
	}
}

func TestUnknownSettingStopsOnlyAFirstStart(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a", Zone: "a"})
	n.Stop()
	n.cfg.UnknownSettings = []string{`unknown setting "htpassword"`}

	fresh := n.cfg
	fresh.Data = t.TempDir()
	for attempt := range 2 {
		if _, err := startInProcess(t, fresh); !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), "htpassword") {
			t.Fatalf("start %d of a new node returns %v, want a refusal that names the setting", attempt+1, err)
		}
	}

	n.start()
	n.awaitWarnings("setting-unknown", "to name the setting", func(texts []string) bool {
		return len(texts) == 1 && strings.Contains(texts[0], "htpassword")
	})
}
