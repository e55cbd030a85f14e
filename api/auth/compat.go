package auth

import "github.com/flotilla-registry/flotilla/api/admin"

// These aliases keep released names working. Package admin defines and documents the types.
type (
	Account     = admin.Account
	AccountList = admin.AccountList
	Applied     = admin.Applied
	Done        = admin.Done
	MadeAccount = admin.MadeAccount
	NewAccount  = admin.NewAccount
	NewSecret   = admin.NewSecret
	Kind        = admin.AccountKind
)

// These constants are defined and documented in package admin.
const (
	User  = admin.UserAccount
	Robot = admin.RobotAccount
	File  = admin.FileAccount
)
