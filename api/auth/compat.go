package auth

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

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

// These aliases keep released names working. Package settings defines and documents the types.
type (
	Setting          = settings.Record
	Change           = settings.Change
	Settings         = settings.Store
	Versioned[T any] = settings.Cache[T]
)

// Upstream is an entry of Document.Upstreams. It converts to and from admin.Upstream.
type Upstream admin.Upstream

// String returns the upstream's line in a Diff.
func (u Upstream) String() string { return admin.Upstream(u).Describe() }
