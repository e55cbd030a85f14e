package state

import (
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestAcceptedCommandsReportTheirLinkEventsInOrder(t *testing.T) {
	t.Parallel()
	signed := []*wire.Name{{Repo: "app", Digest: sha("signed"), AttachmentTags: []string{"v1"}}}
	signedExpiry := &wire.Expire{UntaggedBefore: minute(100), Manifests: signed, Settings: &wire.SettingsMark{}}
	for name, row := range map[string]struct {
		batch []any
		want  []linkEvent
	}{
		"a provisional link":    {[]any{cachedLink("b", "y")}, []linkEvent{{repo: "b"}}},
		"a permanent link":      {[]any{pushed("b", "y")}, nil},
		"a released link":       {[]any{releasedLink("a", "x")}, []linkEvent{{repo: "a", isReleased: true}}},
		"a deleted link":        {[]any{unlinked("a", "x")}, nil},
		"a deleted tag":         {[]any{untagged("app", "v1")}, []linkEvent{{repo: "app"}}},
		"a deleted manifest":    {[]any{dropped("app", "m")}, []linkEvent{{repo: "app"}}},
		"an expired attachment": {[]any{imageOf("app", "signed", nil), signedExpiry}, []linkEvent{{repo: "app"}}},
		"a refused command":     {[]any{untagged("app", "unknown")}, nil},
		"two in one batch":      {[]any{cachedLink("c", "y"), cachedLink("b", "y")}, []linkEvent{{repo: "c"}, {repo: "b"}}},
	} {
		r := mesh(t, LevelRecall)
		r.applyInTurn(cachedLink("a", "x"), imageOf("app", "m", []string{"v1"}))
		var got []linkEvent
		r.onLinkChange = func(repo string, isReleased bool) { got = append(got, linkEvent{repo, isReleased}) }
		var commands []*wire.Command
		for _, op := range row.batch {
			commands = append(commands, command(int(r.last), op))
		}

		r.do(commands...)

		if !slices.Equal(got, row.want) {
			t.Errorf("%s reports %+v, want %+v", name, got, row.want)
		}
	}
}
