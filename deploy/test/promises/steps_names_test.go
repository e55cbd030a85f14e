//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// blockedName is a robot whose block the centre has confirmed.
type blockedName struct{ name, secret string }

func (drawer) drawNameBlock() step { return step{} }

func (d drawer) drawAfterNameBlock() step {
	d.need(d.last("block-name").action == "block-name")
	return step{}
}

// blockName adds a robot, logs in with it, and blocks its name. Every node of the centre must then refuse
// it, or be named as unconfirmed.
func (w *world) blockName(ctx context.Context, _ step) error {
	made, err := w.operator().AddAccount(ctx, admin.NewAccount{Name: w.makeName("leaver"), Kind: admin.RobotAccount})
	if err != nil {
		return err
	}
	b := blockedName{made.Account.Name, made.Secret}
	for _, m := range w.upOutside("") {
		if err := b.logInAt(ctx, m); err != nil { // the node caches the login
			return err
		}
	}
	done, err := w.operator().BlockName(ctx, admin.NewBlockedName{Name: strings.ToUpper(b.name)}, false)
	if err != nil {
		return err
	}
	w.blockedNames = append(w.blockedNames, b)
	for _, m := range w.centre {
		switch {
		case slices.Contains(done.Unconfirmed, m.Name):
			if !m.isUp() {
				w.tally.addDenial(claimNameBlocked)
			}
		case m.isUp() && b.logInAt(ctx, m) == nil:
			return &violation{claimNameBlocked, fmt.Errorf("%s admits %s, but is not named as unconfirmed", m.Name, b.name)}
		case !m.isUp():
			return &violation{claimNameBlocked, fmt.Errorf("%s is down, but is not named as unconfirmed", m.Name)}
		}
	}
	w.tally.add(string(claimNameBlocked), 1, 1)
	return nil
}

// checkBlockedNames is promise 5 for names: a block outlasts restarts and a restore. It checks the node
// that the operator asks.
func (w *world) checkBlockedNames(ctx context.Context, _ step) error {
	if len(w.blockedNames) == 0 {
		return errNoClaim
	}
	// A dry run fails unless that node has caught up with a quorum.
	if _, err := w.operator().BlockName(ctx, admin.NewBlockedName{Name: w.blockedNames[0].name}, true); err != nil {
		return err
	}
	for _, b := range w.blockedNames {
		err := w.expect(ctx, claimNameBlocked, func() error {
			err := b.logInAt(ctx, w.nodeAt("centre"))
			if refusal, _ := errors.AsType[statusError](err); refusal.status != http.StatusUnauthorized || !strings.Contains(refusal.body, "blocked") {
				return fmt.Errorf("%s is not refused as blocked: %v", b.name, err)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (b blockedName) logInAt(ctx context.Context, m *machine) error {
	c := m.registry
	c.account, c.password, c.logsInToPull = b.name, b.secret, true
	return errorOf(c.send(ctx, http.MethodGet, "/v2/", blob{}))
}
