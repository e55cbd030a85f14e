package auth

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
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
	made.Everywhere, err = a.SetPassword(ctx, actor, name, in.Password)
	return made, err
}
