package nodecmd

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

func TestRejoinPrintsEachChangeBeforeTheLossIsAccepted(t *testing.T) {
	done := node.Rejoined{Mesh: "m", Epoch: 1}
	done.Lost.Settings = 1
	done.Report.File = "/d/raft.aside-1.txt"
	done.Report.Backup = "/d/raft.aside-1.tar"
	done.Report.Changes = []node.LostChange{{
		Kind: "revocation", Account: "ann", Operation: "removeSite", Subject: "site s", Commands: []string{"flotilla edge remove s"},
	}}
	const want = `mesh       m, epoch 1
lost       1 change that the recovered mesh lacks

Revocations. Repeat them in the recovered mesh now, unless a later change there replaces them:
0001-01-01T00:00:00Z  removeSite by ann: site s
    flotilla edge remove s

list       to be written to /d/raft.aside-1.txt
backup     to be written to /d/raft.aside-1.tar
metadata   to be set aside; the blobs stay
`

	var got strings.Builder
	if err := printRejoin(&got, newRejoinResult(done)); err != nil || got.String() != want {
		t.Errorf("the output is (%v)\n%s\nwant\n%s", err, &got, want)
	}
}

func TestRejoinSaysHowToGetTheDetailsOfAnEarlierVersionsList(t *testing.T) {
	done := node.Rejoined{Mesh: "m", Epoch: 1}
	done.Lost.Settings = 1
	done.Lost.Names = []string{"addBlock by ann"}

	var got strings.Builder
	if err := printRejoin(&got, newRejoinResult(done)); err != nil || !strings.Contains(got.String(), "start the node once") {
		t.Errorf("the output is (%v)\n%s\nwant the advice to start the node", err, &got)
	}
}
