// Package accesscmd has the commands for accounts, access and secrets, and for the configuration document.
//
//	secrets.go          secret
//	audit.go            audit
//	accounts.go         user and robot
//	accounts_revoke.go  user revoke
//	accounts_block.go   user block, unblock and release
//	teams.go            team
//	teams_rules.go      team rules
//	access.go           access check
//	policy.go           policy and token
//	document.go         apply, get and schema: the configuration document
package accesscmd
