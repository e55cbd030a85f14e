// Package auth implements authentication and authorization: accounts, tokens and the access
// policy. It stores nothing itself. Accounts, signing keys and the policy are settings that Raft
// replicates, and each node decides from its own replica, so all nodes reach the same decision.
//
// A request is checked in two steps. Authority.Identify finds the account from a password, a token
// or a client certificate. Authority.Allow then decides whether the current policy lets that
// account act on a repository. A token can narrow what the policy allows, but never widen it.
// Only the tokens of an external token server grant access by themselves.
//
//	authority.go            the Authority and its snapshot of the settings
//	initial_sync.go         syncing the settings before a newly started node authorizes requests
//	principal.go            Identify and Allow
//	open.go                 whom a mesh without accounts serves
//	login_cache.go          the Authorization headers that have been verified
//
//	accounts.go             users and robots of the mesh
//	account_names.go        valid and reserved names
//	account_groups.go       the groups of an account
//	account_secrets.go      several valid secrets for one account
//	account_usage.go        the day on which each account was last used
//	account_blocks.go       names that cannot log in by any means
//	account_removals.go     what remains of a removed account, so that its removal grants nothing
//	account_denials.go      rules that restrict: who may not manage a team, and which group must not be left unnoticed
//	account_authors.go      who added each account and set its secrets
//	account_shards.go       the storage of such notes beside the accounts
//	account_requests.go     account operations in the form that the admin API uses
//	account_version.go      changes that apply only to the version of an account that a page showed
//	expiry.go               expiry of accounts when the clock is wrong
//	htpasswd.go             accounts from this node's htpasswd file
//	client_certs.go         accounts from client certificates
//	sites.go                credentials and rights of the sites that follow this mesh
//	external_logins.go      a summary of the servers outside the mesh that can let a client in
//	password.go             password checks with bounded CPU use and uniform timing
//
//	trust.go                the issuers whose tokens are the passwords of robots, their keys, and the matching of claims
//	trust_login.go          logins with such tokens
//	trust_exchange.go       exchanging such a token for a password that lasts longer
//	trust_uploads.go        letting an upload finish after such a login has expired
//	trust_keys.go           fetching the keys of these issuers
//	trust_section.go        the section "trust" of the configuration document
//	trust_validate.go       checks of its entries
//
//	sso_section.go          the section "login": the identity provider of people
//	sso_login.go            a login through that provider, and the protection of its state
//	sso_accounts.go         the accounts that such logins create, renew and remove
//	sso_passwords.go        their passwords for docker
//	sso_release.go          which subject holds a name, and giving it to another
//	sso_status.go           counters and warnings of single sign-on
//
//	tokens.go               signing and verifying tokens
//	token_compact.go        the short form of access tokens
//	token_jwt.go            the form of all other tokens
//	token_keys.go           signing keys and their rotation
//	stored_secrets.go       lists the keys, hashes and encrypted values that this package stores
//	token_endpoint.go       the token endpoint
//	challenge.go            the WWW-Authenticate header
//	scope.go                token scopes
//	scope_names.go          the mesh's names for the repositories of scopes
//	token_server.go         tokens of an external token server, and the challenge that names it
//	token_server_section.go  the external token server as a section of the configuration document
//	origin.go               the URL with which a client reaches the registry
//	session.go              sessions for the web pages
//	session_revocation.go   the list of logged-out sessions
//
//	document.go             the access policy as operators write it, and its validation
//	document_section.go     the access policy as a section of the configuration document
//	document_patterns.go    gives the patterns of new rules the mesh's names for mirrored repositories
//	document_accounts.go    users and robots as sections of the configuration document
//	document_teams.go       teams as a section of the configuration document; adding and removing them
//	document_lockout.go     checks that a document neither opens the mesh nor locks out its administrators
//	policy.go               the compiled access policy
//	policy_who.go           names, patterns, groups and teams in rules
//	policy_explain.go       warnings about rules
//	policy_hidden.go        finding the rules that earlier ones hide
//	policy_check.go         the access check, which names the deciding rule
//	policy_folder.go        whether a client may pull anything in a folder
//	teams.go                teams: their folders, rules and limits
//	manager.go              what administrators of teams and auditors may read and change
//
//	rate_limits.go          per-account and per-address limits
//	sso_audit.go            the groups of a login, and what they grant, for the audit trail
//	claimed_credentials.go  the unverified credentials of a request, for the audit log
//	login_stats.go          counters of refused logins
//	status_node.go          the status warnings that are about this node alone
//
// The package fails closed: a setting that this version cannot parse, such as one written by a
// newer version, grants nothing.
//
// While there are no accounts (none in the mesh, no htpasswd file, no CA for client certificates, and
// no trusted issuer, single sign-on or token server), clients on the node's own machine may do everything
// except use the admin API. Others may do so only if the setting open is true.
//
// # Extending it
//
// A new way to match the claims of a workload has its syntax in trust_validate.go and its effect in
// trust.go. A new setting of single sign-on is checked in sso_section.go; package idp reads the claims,
// and sso_accounts.go makes the account.
package auth
