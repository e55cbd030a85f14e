// Package auth controls access: accounts, tokens and the access policy. It stores
// nothing itself. Accounts, token keys and the policy are settings that the whole
// mesh agrees on, and each node decides from its own copy, so all nodes give the
// same answer.
//
// A request is judged in two steps. Authority.Identify finds the account, from a
// password, a token or a client certificate. Authority.Allow decides whether that
// account may act on a repository, under the current policy. A token never grants
// more than the policy does; it can only narrow it.
//
//	authority.go  the Authority, and its view of the settings
//	principal.go  identifying an account, and deciding what it may do
//	accounts.go   the mesh's accounts: users and robots
//	htpasswd.go   the accounts of this node's htpasswd file
//	certs.go      the accounts of client certificates
//	password.go   checking passwords at a bounded cost
//	tokens.go     making and checking tokens; keys.go has their keys
//	session.go    logins to the web pages
//	session_revocation.go  the list of logged-out sessions
//	compat.go     released names of types that moved to package admin
//	scope.go      the scopes that clients ask tokens for
//	endpoint.go   the token endpoint; challenge.go points clients to it
//	origin.go     the URL by which a client reaches the registry
//	document.go   the access policy as operators write it
//	advice.go     warnings about rules that may not do what they seem to
//	document_section.go  the access policy as a section of the configuration document
//	policy.go     the access policy in the form that requests are judged by
//	limits.go     request rates and other limits
//	tried.go      the account name in a refused request, for the audit log
//	refusals.go   counts of refused logins
//	lru.go        a map of bounded size
//	proof.go      when a node that has just started may judge requests
//	calls.go      requests and responses of the admin API
//	compat.go     released names of types that moved to other packages
//
// What this version cannot read grants nothing: a setting from a newer version
// denies whatever it might have denied.
//
// While there are no accounts (none in the mesh, no htpasswd file, no authority for
// client certificates), anyone may do everything except use the admin API.
package auth
