package auth

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Add creates a user or a robot, depending on in.Kind; see AddUser and AddRobot. A robot gets
// in.Password as its secret, if that is set.
func (a *Authority) Add(ctx context.Context, actor string, in admin.NewAccount) (made admin.MadeAccount, err error) {
	switch in.Kind {
	case admin.UserAccount:
		if !in.Expires.IsZero() {
			return made, oci.ErrUnsupported.Because("only robot accounts can expire")
		}
		made.Account, made.Everywhere, err = a.AddUser(ctx, actor, in.Name, in.Password, in.Admin)
	case admin.RobotAccount:
		if in.Password != "" {
			if err = checkRobotSecret(in.Password); err == nil {
				made.Account, made.Everywhere, err = a.addAccount(ctx, actor, in.Name, in.Password, accountRecord{Kind: in.Kind, Admin: in.Admin, Expires: in.Expires})
			}
			return made, err
		}
		made.Account, made.Secret, made.Everywhere, err = a.AddRobot(ctx, actor, in.Name, in.Expires, in.Admin)
	default:
		err = oci.ErrUnsupported.Because("the kind of an account must be user or robot")
	}
	return made, err
}

// Rotate sets a user's password to in.Password, or a robot's secret if in.Kind says so. If
// in.Password is empty, it generates a new secret for a robot.
func (a *Authority) Rotate(ctx context.Context, actor, name string, in admin.NewSecret) (made admin.MadeAccount, err error) {
	if in.Password == "" {
		return a.rotateRobot(ctx, actor, name, in)
	}
	if in.Kind == admin.RobotAccount {
		if err = checkRobotSecret(in.Password); err == nil {
			made.Account, made.Everywhere, err = a.replacePassword(ctx, actor, name, in.Kind, in.Password, in)
		}
		return made, err
	}
	if !in.Expires.IsZero() {
		return made, oci.ErrUnsupported.Because("only robot accounts can expire")
	}
	if in.KeepOld != 0 {
		return made, oci.ErrUnsupported.Because("only a robot can keep its old secret")
	}
	made.Everywhere, err = a.SetPassword(ctx, actor, name, in.Password)
	return made, err
}

// ChangePassword replaces the password of the user p, who must give the old one. That ends the user's
// tokens and sessions. A wrong old password gives ErrDenied, and counts against r's address like a
// failed login.
func (a *Authority) ChangePassword(r *http.Request, p Principal, in admin.PasswordChange) (everywhere bool, err error) {
	if p.Anonymous() || p.token != nil {
		return false, oci.ErrUnauthorized.Because("changing a password needs a login with the account's name and password")
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return false, err
	}
	checked := s.accounts[p.name]
	if checked == nil || checked.kind != admin.UserAccount {
		return false, oci.ErrDenied.Because("%s is not a user whose password the mesh stores, so it cannot change its own", p.name)
	}
	if err := checkNewPassword(in.New); err != nil {
		return false, err
	}
	_, err = a.identifyByPassword(r, p.name, in.Old)
	a.refusals.countIfRefused(err)
	if errors.Is(err, oci.ErrUnauthorized) {
		return false, oci.ErrDenied.Because("the old password is wrong")
	} else if err != nil {
		return false, err
	}
	hash, err := a.passwords.hashPassword(in.New)
	if err != nil {
		return false, err
	}
	result, err := a.updatePlan(r.Context(), ActorName(p.name), func(plan *settings.Plan, s *snapshot) error {
		acc := s.accounts[p.name]
		if acc == nil || !bytes.Equal(acc.hash, checked.hash) { // the old password must not undo an administrator's reset
			return oci.ErrConflict.Because("the password of %s has just been changed", p.name)
		}
		rec := acc.recordWithTokensRevoked()
		rec.Hash, rec.Made = hash, a.now().UTC().Truncate(time.Second)
		return stageAccount(plan, p.name, acc, s.rosterRevision, rec)
	})
	return result.Everywhere, err
}
