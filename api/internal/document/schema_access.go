package document

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
)

func describePolicySection() sectionSchema {
	var d auth.Document
	return sectionSchema{
		fields: map[string]any{"rules": &d.Rules, "anonymous": &d.Anonymous, "immutable": &d.Immutable, "limits": &d.Limits, "addUpRules": &d.AddUpRules},
		check:  func(src *settings.Source) error { return d.Normalize(src) },
		docs: map[string]settings.FieldDoc{
			"rules":              {Text: "Part of the access policy. The first rule that matches account and repository decides."},
			"rules.who":          {Text: `Account names, patterns such as ci-*, group:NAME, or team:NAME for a team's robots; "*" is every other account.`, IsRequired: true},
			"rules.repositories": {Text: "Patterns: * matches within a path component, and ** any number of components.", IsRequired: true},
			"rules.allow":        {Text: `Allowed actions; admin and audit require the repository "**".`, IsRequired: true, Values: []string{"pull", "push", "delete", "list", "admin", "audit"}},

			"addUpRules": {Text: "Part of the access policy: an account gets what all its matching rules allow, unless one of them has allow: []."},

			"anonymous":      {Text: "Part of the access policy: what clients may do without an account."},
			"anonymous.pull": {Text: "Patterns of the repositories that anyone may pull and list."},

			"immutable":              {Text: "Part of the access policy: tags that can be neither moved nor deleted."},
			"immutable.repositories": {Text: "Repository patterns.", IsRequired: true},
			"immutable.tags":         {Text: "Tag patterns.", IsRequired: true},
			"immutable.except":       {Text: "Patterns of tags that stay mutable."},

			"limits":                 {Text: "Part of the access policy: limits that each node applies to each client."},
			"limits.accountRequests": {Text: "Requests per second and account."},
			"limits.addressRequests": {Text: "Anonymous requests per second and address."},
			"limits.wrongPasswords":  {Text: "Failed logins per second and address."},
			"limits.uploads":         {Text: "Concurrent uploads per account."},
		},
	}
}

func describeAccountSections() sectionSchema {
	var users []admin.UserEntry
	var robots []admin.RobotEntry
	return sectionSchema{
		fields: map[string]any{"accounts": &users, "robots": &robots},
		check:  func(src *settings.Source) error { return auth.CheckAccountEntries(src, users, robots) },
		docs: map[string]settings.FieldDoc{
			"accounts":          {Text: "All users of the mesh. Users that are not listed are removed."},
			"accounts.name":     {Text: "Lower-case letters, digits, dots, underscores and hyphens, or an e-mail address in lower case.", IsRequired: true},
			"accounts.groups":   {Text: "Groups of the user, which rules and teams name as group:NAME."},
			"accounts.admin":    {Text: "An administrator may do everything, whatever the rules say."},
			"accounts.password": {Text: "8 to 72 bytes. If omitted, the stored password is kept."},

			"robots":         {Text: "All accounts for programs. Robots that are not listed are removed, except those of teams."},
			"robots.name":    {Text: "Lower-case letters, digits, dots, underscores and hyphens.", IsRequired: true},
			"robots.admin":   {Text: "An administrator may do everything, whatever the rules say."},
			"robots.groups":  {Text: "Groups of the robot, which rules and teams name as group:NAME."},
			"robots.expires": {Text: "A date such as 2030-01-31, or a time in RFC 3339. If omitted, the robot does not expire."},
			"robots.secret":  {Text: "16 to 72 random ASCII characters. If omitted, the stored secret is kept. A robot that trust names needs none."},
		},
	}
}

func describeTeamSection() sectionSchema {
	return newListSchema("teams", auth.CheckTeamEntry, map[string]settings.FieldDoc{
		"teams":        {Text: "All teams. Their rules and robots are not part of the document, and stay as they are."},
		"teams.name":   {Text: "Up to 32 lower-case letters, digits, dots, underscores and hyphens.", IsRequired: true},
		"teams.folder": {Text: "A repository name; the team has it and all below it. The default is the team's name."},
		"teams.admins": {Text: "Accounts, and groups as group:NAME, that manage the team's rules and robots."},
	})
}

func describeTrustSection() sectionSchema {
	return newValueSchema("trust", auth.CheckTrustEntries, map[string]settings.FieldDoc{
		"trust":               {Text: "All issuers, such as CI systems and Kubernetes clusters, whose tokens are the passwords of robots."},
		"trust.issuer":        {Text: "The claim iss of the tokens, exactly.", IsRequired: true},
		"trust.audience":      {Text: "The name of this registry in the claim aud of the tokens.", IsRequired: true},
		"trust.keys":          {Text: "The issuer's public keys, as JWKS or PEM. If omitted, the leader fetches them from the issuer."},
		"trust.ca":            {Text: "Certificates in PEM to trust in addition to the system's, when the keys are fetched."},
		"trust.robots":        {Text: "Which tokens may log in as which robot.", IsRequired: true},
		"trust.robots.robot":  {Text: "The robot's name, which clients send as the user name.", IsRequired: true},
		"trust.robots.claims": {Text: "The values that a token's claims must all have. A value that ends in * is a prefix.", IsRequired: true},

		"trust.passwordLifetime": {Text: "From 1m to 1d. If set, a job can exchange its token for a password that is valid for so long."},
	})
}

func describeLoginSection() sectionSchema {
	return newValueSchema("login", auth.CheckLogin, map[string]settings.FieldDoc{
		"login":        {Text: "The OpenID Connect provider through which people log in. {} turns single sign-on off."},
		"login.issuer": {Text: "The provider's issuer URL, exactly as in its tokens. Required."},
		"login.client": {Text: "The client ID. Required."},
		"login.secret": {Text: "The client secret. If omitted, the stored one is kept, unless issuer or client changes."},
		"login.ca":     {Text: "Certificates in PEM to trust in addition to the system's."},
		"login.name":   {Text: "The claim that becomes the account's name. The default is email, which must be verified."},
		"login.groups": {Text: "The claim that lists groups, such as groups or realm_access/roles."},
		"login.scopes": {Text: "Scopes to request beside openid. The default is email, profile, and groups if needed and offered."},
		"login.who":    {Text: "Who may log in, as in a rule: group:staff or *@example.com. Required; * admits everyone whom the provider accepts."},
		"login.admins": {Text: "Groups whose members are administrators."},

		"login.trustNames": {Text: "Accept an address as a name without email_verified. Set it only if users cannot edit that claim."},
		"login.lifetime":   {Text: "How long an account and its passwords are valid after a login, from 1h to 365d. The default is 30d."},
	})
}

func describeTokenServerSection() sectionSchema {
	return newValueSchema("tokenServer", auth.CheckTokenServer, map[string]settings.FieldDoc{
		"tokenServer":                   {Text: "An external server whose tokens decide for the registry API, as auth.token in CNCF distribution. {} removes it."},
		"tokenServer.realm":             {Text: "The URL at which clients get tokens. Required unless autoRedirect is set."},
		"tokenServer.service":           {Text: "The audience that tokens must have. Required."},
		"tokenServer.issuer":            {Text: "The issuer that tokens must have. Required."},
		"tokenServer.rootCertBundle":    {Text: "Certificates in PEM whose keys sign tokens, or at which the chains in tokens end."},
		"tokenServer.jwks":              {Text: "Keys that sign tokens: a JSON Web Key Set, or public keys in PEM."},
		"tokenServer.signingAlgorithms": {Text: "Such as RS256. The default is all algorithms with RSA, ECDSA or Ed25519."},
		"tokenServer.autoRedirect":      {Text: "Send clients to autoRedirectPath at the host that they used, instead of realm."},
		"tokenServer.autoRedirectPath":  {Text: "The default is /auth/token."},
		"tokenServer.repositoryPrefix":  {Text: "The folder of the repositories that tokens name, such as the host of a registry that was taken over."},
	})
}
