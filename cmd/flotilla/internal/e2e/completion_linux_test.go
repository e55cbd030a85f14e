package e2e

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

func TestTabCompletesValuesInBash(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "berlin-1", Zone: "berlin"})
	n.client().pushImage("team/app", "stable", "{}", "")
	for _, line := range []string{"user add ann@example.com --password-stdin", "robot add ci", "edge add shop-1 --allow ** --label ring=1"} {
		n.run(line)
	}
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	s := startBash(t, n)
	const library = "/usr/share/bash-completion/bash_completion"
	for _, setUp := range []string{"true", "test -f " + library + " && source " + library} {
		s.typeUntil(setUp+"; source <(flotilla completion bash)\n", "prompt>")
		for _, row := range [][2]string{
			{"settings set su\tz\t", "settings set survive zone"},
			{"settings set main-zone \t", "settings set main-zone berlin"},
			{"edge list --state=stag\t", "edge list --state=staged"},
			{"images --sort n\t", "images --sort name"},
			{"webhook add a --event tagged,d\t", "webhook add a --event tagged,deleted"},
			{"block add t\tsha256", "block add team/app@sha256"},
			{"undelete team/app:s\t", "undelete team/app:s"},
			{"tags t\t", "tags team/app"},
			{"rollback t\t\t", "rollback team/app:stable"},
			{"where " + n.cfg.Listen + "/team/app:s\t--site \t", "where " + n.cfg.Listen + "/team/app:stable --site shop-1"},
			{"pin add --repo \t--tag \t--label ring=\t", "pin add --repo team/app --tag stable --label ring=1"},
			{"robot remove \t", "robot remove ci"},
			{"access check a\tpus\t", "access check ann@example.com push"},
			{"apply -f scr\t", "apply -f screen"},
			{"edge show --server http://" + n.cfg.Listen + " s\t", "edge show --server http://" + n.cfg.Listen + " shop-1"},
			{"edge show --server " + silent.Addr().String() + " s\t", "edge show --server " + silent.Addr().String() + " s"},
		} {
			await(t, row[1], func() error { // a busy machine can exceed the timeout of completion
				const startOfLine = "\x01"
				shown := s.typeUntil("flotilla "+row[0]+startOfLine+"echo $((1+1))\n", `(?s)2flotilla .*prompt>`)
				if !strings.Contains(shown, "2flotilla "+row[1]+"\r\n") {
					return fmt.Errorf("the terminal shows %q", shown)
				}
				return nil
			})
		}
	}
}
