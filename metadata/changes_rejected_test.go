package metadata

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// Each row has a repository. The tag "old" names image 0 there before the fork.
func TestRejectedChangeHidesNoAcknowledgedOne(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n := newSettledMesh(t, 1, 1).leader()

		type request func(repo string) error
		push := func(tag string, i int) request {
			return func(repo string) error { return n.push(repo, tag, i) }
		}
		untag := func(tag string) request {
			return func(repo string) error {
				_, err := n.DeleteTag(t.Context(), repo, tag)
				return err
			}
		}
		deleteIfTagged := func(i int, tags ...string) request {
			return func(repo string) error {
				m, _ := image(i)
				_, err := n.DeleteTagged(t.Context(), repo, m.Digest, tags)
				return err
			}
		}
		pushImmutable := func(tag string, i int, children ...int) request {
			return func(repo string) error {
				m, body := image(i)
				for _, child := range children {
					platform, _ := image(child)
					m.Children = append(m.Children, oci.Descriptor{Digest: platform.Digest, Size: platform.Size})
				}
				tags := []string{tag}
				return n.PutManifest(t.Context(), Put{Repo: repo, Tags: tags, ImmutableTags: tags, Manifest: m, Body: body})
			}
		}
		rejected := func(send request) request {
			return func(repo string) error {
				if send(repo) == nil {
					return fmt.Errorf("a request in %s has succeeded, want it rejected", repo)
				}
				return nil
			}
		}

		rows := map[string]struct {
			requests []request
			want     string
		}{
			"deletion":          {[]request{push("v", 1), rejected(deleteIfTagged(1, "w"))}, "push v 1"},
			"untagged":          {[]request{push("", 1), rejected(deleteIfTagged(1, "w"))}, "push 1"},
			"only-a-deletion":   {[]request{rejected(deleteIfTagged(0, "w"))}, ""},
			"move":              {[]request{push("v", 1), rejected(pushImmutable("v", 2))}, "push v 1"},
			"tag":               {[]request{push("", 1), rejected(pushImmutable("old", 1))}, "push 1"},
			"index":             {[]request{push("", 1), rejected(pushImmutable("old", 2, 1))}, "push 1"},
			"accepted-index":    {[]request{push("", 1), pushImmutable("v", 2, 1)}, "push v 2"},
			"accepted-move":     {[]request{push("v", 1), push("v", 2)}, "push v 2"},
			"accepted-deletion": {[]request{push("v", 1), deleteIfTagged(1, "v")}, "deletion v; deletion 1"},
			"pushed-again":      {[]request{untag("old"), push("old", 1)}, "deletion old; push old 1"},
			"not-pushed-again": {
				[]request{untag("old"), push("old", 1), rejected(deleteIfTagged(1, "w"))},
				"deletion old; push old 1",
			},

			// The state cannot show whether this deletion was carried out.
			"tagged-again": {
				[]request{push("v", 1), rejected(deleteIfTagged(1, "w")), push("w", 1)},
				"push v 1; deletion 1; push w 1",
			},
		}

		for repo := range rows {
			must(t, n.push(repo, "old", 0))
		}
		fork := Fork{Position: n.state.Last(), Time: n.LogTime()}
		for repo, row := range rows {
			for _, send := range row.requests {
				must(t, send(repo))
			}
		}

		running, err := n.ListChanges(t.Context(), fork)
		must(t, err)
		n.stop()
		stopped, err := Recover(RecoverConfig{Dir: n.dir, ID: n.id, DryRun: true, Since: &fork, Log: testLog()})
		must(t, err)

		for node, changes := range map[string]Changes{"running": running, "stopped": stopped.Changes} {
			for repo, row := range rows {
				if got := formatChangesIn(repo, changes); got != row.want {
					t.Errorf("%s: a %s node lists %q, want %q", repo, node, got, row.want)
				}
			}
		}
	})
}

// formatChangesIn returns the changes of a repository as one line, with the number of each image in place of its digest.
func formatChangesIn(repo string, changes Changes) string {
	numbers := map[string]string{}
	for i := range 3 {
		m, _ := image(i)
		numbers[m.Digest.String()] = fmt.Sprint(i)
	}

	var names []string
	for _, c := range changes.Logged {
		if c.Repo == repo {
			words := strings.Fields(string(c.Action) + " " + c.Tag + " " + numbers[c.Digest])
			names = append(names, strings.Join(words, " "))
		}
	}
	return strings.Join(names, "; ")
}
