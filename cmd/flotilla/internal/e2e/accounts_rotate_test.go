package e2e

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/node"
)

func TestRotationKeepsCreationTime(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	readSecretTime := func() time.Time {
		var list admin.AccountList
		if err := json.Unmarshal([]byte(n.run("robot list --json").stdout), &list); err != nil {
			t.Fatal(err)
		}
		return list.Accounts[0].Made
	}
	n.run("user add ann --admin --password-stdin")
	n.run("robot add ci")
	created := readSecretTime()
	await(t, "a secret of a later second", func() error {
		n.run("robot rotate ci")
		if !readSecretTime().After(created) {
			return errors.New("the secret is as old as the robot")
		}
		return nil
	})
	n.run("robot rotate ci")
	requireTexts(t, n.run("robot list").stdout, cli.FormatTimestamp(created))

	n.run("robot remove ci")
	n.run("robot add ci")
	requireTexts(t, n.run("robot list").stdout, cli.FormatTimestamp(readSecretTime()))
}
