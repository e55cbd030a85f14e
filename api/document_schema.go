package api

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// documentFields has the top-level fields of the configuration document, for use without a mesh. A
// test in package node compares them with the sections of a running node.
type documentFields struct {
	Rules     []auth.Rule           `yaml:"rules"`
	Anonymous auth.Anonymous        `yaml:"anonymous"`
	Immutable []auth.Immutable      `yaml:"immutable"`
	Limits    auth.Limits           `yaml:"limits"`
	Upstreams []admin.Upstream      `yaml:"upstreams"`
	Syncs     []admin.Sync          `yaml:"syncs"`
	Pins      []admin.Pin           `yaml:"pins"`
	SitePins  []admin.SitePin       `yaml:"sitePins"`
	Quotas    []admin.QuotaEntry    `yaml:"quotas"`
	Retention []admin.RetentionRule `yaml:"retention"`
	Webhooks  []admin.Webhook       `yaml:"webhooks"`
	Trust     []admin.TrustEntry    `yaml:"trust"`
	Login     admin.Login           `yaml:"login"`
	Accounts  []admin.UserEntry     `yaml:"accounts"`
	Robots    []admin.RobotEntry    `yaml:"robots"`
	Teams     []admin.TeamEntry     `yaml:"teams"`
	Settings  admin.MeshSettings    `yaml:"settings"`

	TokenServer admin.TokenServer `yaml:"tokenServer"`
}

// EntryChecks validate single entries of the sections that other packages provide. Each is optional.
type EntryChecks struct {
	Upstream func(admin.Upstream) error
	Sync     func(admin.Sync) error
	Pin      func(admin.Pin) error
	SitePin  func(admin.SitePin) error
	Quota    func(admin.QuotaEntry) error
	Webhook  func(admin.Webhook) error

	Retention func([]admin.RetentionRule, *settings.Source) error // checks the whole section

	IsValidZone func(string) bool
	LinkAge     time.Duration // see metadata.CheckRetention
}

func checkEntries[T any](src *settings.Source, field string, entries []T, check func(T) error) error {
	for i := 0; check != nil && i < len(entries); i++ {
		if err := check(entries[i]); err != nil {
			return src.Locate(fmt.Sprintf("%s[%d]", field, i), err)
		}
	}
	return nil
}

// CheckDocumentWith returns the mistakes that show without a mesh in a document from settings.Load:
// those of syntax, names and types, those in the access policy and the accounts, and what checks find.
func CheckDocumentWith(text []byte, checks EntryChecks) error {
	var d documentFields
	src, err := settings.Parse(text)
	if err != nil {
		return err
	}
	if err := src.Decode(settings.FieldsOf(&d)); err != nil {
		return err
	}
	if err := (auth.Document{Rules: d.Rules, Anonymous: d.Anonymous, Immutable: d.Immutable, Limits: d.Limits}).Normalize(src); err != nil {
		return err
	}
	if checks.Retention != nil {
		if err := checks.Retention(d.Retention, src); err != nil {
			return err
		}
	}
	return cmp.Or(
		checkMeshSettings(d.Settings, src, checks),
		auth.CheckTokenServer(src, d.TokenServer),
		checkEntries(src, "upstreams", d.Upstreams, checks.Upstream),
		checkEntries(src, "syncs", d.Syncs, checks.Sync),
		checkEntries(src, "pins", d.Pins, checks.Pin),
		checkEntries(src, "sitePins", d.SitePins, checks.SitePin),
		checkEntries(src, "quotas", d.Quotas, checks.Quota),
		checkEntries(src, "webhooks", d.Webhooks, checks.Webhook),
		checkEntries(src, "teams", d.Teams, auth.CheckTeamEntry),
		auth.CheckTrustEntries(src, d.Trust),
		auth.CheckLogin(src, d.Login),
		auth.CheckAccountEntries(src, d.Accounts, d.Robots),
	)
}

// CheckDocumentForNewMesh returns the error with which a mesh without any settings would refuse text. a
// and featureSections must stand for such a mesh. The section "settings" is left to CheckDocumentWith,
// because it depends on the members that will join.
func CheckDocumentForNewMesh(ctx context.Context, text []byte, a *auth.Authority, featureSections []settings.Section) error {
	sections := listSections(a, featureSections, ignoredMeshSection{})
	_, _, err := settings.Document{Store: settings.EmptyStore{}, Sections: sections}.Apply(ctx, text, settings.ApplyOptions{DryRun: true})
	return err
}

// ignoredMeshSection decodes the section "settings", and stages nothing.
type ignoredMeshSection struct{}

// Export implements settings.Section.
func (ignoredMeshSection) Export(*settings.Plan) (settings.Content, error) {
	return settings.Content{}, nil
}

// NewDraft implements settings.Section.
func (ignoredMeshSection) NewDraft() settings.Draft {
	return settings.Draft{
		Fields: map[string]any{"settings": new(admin.MeshSettings)},
		Stage:  func(context.Context, *settings.Plan, *settings.Source) ([]string, error) { return nil, nil },
	}
}

// DocumentSchema returns the JSON Schema of the configuration document.
func DocumentSchema() ([]byte, error) {
	return settings.Schema("flotilla configuration document", settings.FieldsOf(new(documentFields)), documentFieldDocs)
}

// documentFieldDocs holds the texts that editors show.
var documentFieldDocs = map[string]settings.FieldDoc{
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

	"teams":        {Text: "All teams. Their rules and robots are not part of the document, and stay as they are."},
	"teams.name":   {Text: "Up to 32 lower-case letters, digits, dots, underscores and hyphens.", IsRequired: true},
	"teams.folder": {Text: "A repository name; the team has it and all below it. The default is the team's name."},
	"teams.admins": {Text: "Accounts, and groups as group:NAME, that manage the team's rules and robots."},

	"rules":              {Text: "Part of the access policy. The first rule that matches account and repository decides."},
	"rules.who":          {Text: `Account names, patterns such as ci-*, group:NAME, or team:NAME for a team's robots; "*" is every other account.`, IsRequired: true},
	"rules.repositories": {Text: "Patterns: * matches within a path component, and ** any number of components.", IsRequired: true},
	"rules.allow":        {Text: `Allowed actions; admin and audit require the repository "**".`, IsRequired: true, Values: []string{"pull", "push", "delete", "list", "admin", "audit"}},

	"login":        {Text: "The OpenID Connect provider through which people log in. {} turns single sign-on off."},
	"login.issuer": {Text: "The provider's issuer URL, exactly as in its tokens. Required."},
	"login.client": {Text: "The client ID. Required."},
	"login.secret": {Text: "The client secret. If omitted, the stored one is kept, unless issuer or client changes."},
	"login.ca":     {Text: "Certificates in PEM to trust in addition to the system's."},
	"login.name":   {Text: "The claim that becomes the account's name. The default is email, which must be verified."},
	"login.groups": {Text: "The claim that lists groups, such as groups or realm_access/roles."},
	"login.scopes": {Text: "Scopes to request beside openid. The default is email, profile, and groups if needed and offered."},
	"login.who":    {Text: "Who may log in, as in a rule: group:staff or *@example.com. The default is everyone whom the provider accepts."},
	"login.admins": {Text: "Groups whose members are administrators."},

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

	"upstreams":             {Text: "All registries that the mesh mirrors."},
	"upstreams.host":        {Text: `The registry's name in image references, such as docker.io; "*" serves all other names.`, IsRequired: true},
	"upstreams.url":         {Text: "The registry's address. The default is https://HOST."},
	"upstreams.prefix":      {Text: "The path below which the registry has the repositories, such as a Harbor project."},
	"upstreams.username":    {Text: "The user that all nodes log in with."},
	"upstreams.password":    {Text: "If omitted, the stored password is kept, unless username or url changes."},
	"upstreams.helper":      {Text: "Gets the credentials from docker-credential-HELPER on each node."},
	"upstreams.clientCert":  {Text: "Certificate chain in PEM, for mutual TLS."},
	"upstreams.clientKey":   {Text: "Private key in PEM. If omitted, the stored key is kept, unless url changes."},
	"upstreams.ca":          {Text: "Certificates in PEM to trust in addition to the system's."},
	"upstreams.expectLogin": {Text: "Turns off the warning that anonymous clients cannot pull these images."},
	"upstreams.cacheCopies": {Text: "Number of nodes that cache each layer, from 1 to 3."},
	"upstreams.allow":       {Text: "Patterns of the repositories to mirror, without the host. The default is all."},
	"upstreams.deny":        {Text: "Patterns of repositories that are not mirrored."},
	"upstreams.checkAfter":  {Text: "How long a resolved tag is cached. The default is 1m."},
	"upstreams.zones":       {Text: "Zones whose nodes may contact the registry. The default is all."},
	"upstreams.offline":     {Text: "Never contact the registry, and let clients push to its repositories."},
	"upstreams.takenOver":   {Text: "The mesh has replaced the registry, and owns its repositories."},

	"syncs":             {Text: "All scheduled copies from upstreams."},
	"syncs.repo":        {Text: "A repository or pattern with its host, such as docker.io/library/alpine.", IsRequired: true},
	"syncs.tags":        {Text: "Tag patterns. The default is all tags."},
	"syncs.excludeTags": {Text: "Patterns of tags to leave out."},
	"syncs.semver":      {Text: `A range of versions, such as ">=1.25, <2".`},
	"syncs.newest":      {Text: "Copy only this many of the highest versions of each repository."},
	"syncs.platforms":   {Text: "Such as linux/arm64. The default is all platforms."},
	"syncs.every":       {Text: "Interval between runs. The default is 6h."},
	"syncs.hours":       {Text: "When the sync may run, in UTC, such as 22:00-06:00."},
	"syncs.prune":       {Text: "Delete tags that the upstream no longer has."},

	"quotas":              {Text: "All limits on the bytes that repositories may hold. Every matching quota applies."},
	"quotas.repositories": {Text: "Patterns of the repositories that share the quota.", IsRequired: true},
	"quotas.bytes":        {Text: "A size such as 500GiB.", IsRequired: true},

	"pins":          {Text: "All rules that hold images in a zone."},
	"pins.zone":     {Text: "The zone that holds the images.", IsRequired: true},
	"pins.repo":     {Text: "A repository pattern.", IsRequired: true},
	"pins.tag":      {Text: "A tag pattern. If omitted, the pin covers all images of the repositories."},
	"pins.platform": {Text: "Platforms such as linux/arm64, separated by commas. The default is all."},
	"pins.copies":   {Text: "Number of nodes in the zone that hold each blob."},

	"sitePins":           {Text: "All rules that hold tags at the sites that follow this mesh."},
	"sitePins.site":      {Text: "A pattern of site names, such as shop-*.", IsRequired: true},
	"sitePins.labels":    {Text: "Labels such as ring=1. A site must have all of them."},
	"sitePins.repo":      {Text: "A repository pattern.", IsRequired: true},
	"sitePins.tag":       {Text: "A tag pattern. The default is all tags."},
	"sitePins.platforms": {Text: "Such as linux/arm64. The default is all platforms."},
	"sitePins.newest":    {Text: "Hold only this many of the most recently pushed tags of each repository."},
	"sitePins.together":  {Text: "Switch all tags of the pin at once, when the site has all their images."},

	"retention":              {Text: "All rules that remove old tags. The first rule that matches a tag decides; other tags stay."},
	"retention.repositories": {Text: "Repository patterns.", IsRequired: true},
	"retention.tags":         {Text: "Tag patterns. The default is all tags."},
	"retention.newest":       {Text: "Keep the tags of this many most recently tagged images in each repository, from 1 to 1000."},
	"retention.for":          {Text: "Keep each tag for this long after it was set, such as 14d. Without newest and for, all tags stay."},
	"retention.untagged":     {Text: "How long an image without a tag is kept: forever, or a duration such as 7d. Only in a rule without tags."},
	"retention.mirrored":     {Text: "Also delete in mirrored repositories."},

	"webhooks":              {Text: "All receivers that get an HTTP request when a tag changes."},
	"webhooks.name":         {Text: "Lower-case letters, digits, dots, underscores and hyphens.", IsRequired: true},
	"webhooks.url":          {Text: "The receiver's address. If omitted, or as exported with /*** for its path, the stored one is kept."},
	"webhooks.secret":       {Text: "Key of the signature in X-Signature. If omitted, the stored secret is kept, unless url changes."},
	"webhooks.secretHeader": {Text: "A header in which the secret itself is sent too, such as X-Webhook-Secret."},
	"webhooks.ca":           {Text: "Certificates in PEM to trust in addition to the system's."},
	"webhooks.repositories": {Text: "Repository patterns. The default is all repositories."},
	"webhooks.tags":         {Text: "Tag patterns. The default is all tags but those of signatures and other attachments."},
	"webhooks.events":       {Text: "The default is tagged.", Values: []string{admin.EventTagged, admin.EventUntagged, admin.EventDeleted}},
	"webhooks.format":       {Text: "The default is cloudevents.", Values: []string{admin.FormatCloudEvents, admin.FormatDistribution}},
	"webhooks.batch":        {Text: "The most events in one request, up to 256. The default is 1."},
	"webhooks.registry":     {Text: "The host by which the receiver knows this registry. The default is --registry-name."},
	"webhooks.zone":         {Text: "The zone that sends the requests. The default is the leader's."},

	"trust":               {Text: "All issuers, such as CI systems and Kubernetes clusters, whose tokens are the passwords of robots."},
	"trust.issuer":        {Text: "The claim iss of the tokens, exactly.", IsRequired: true},
	"trust.audience":      {Text: "The name of this registry in the claim aud of the tokens.", IsRequired: true},
	"trust.keys":          {Text: "The issuer's public keys, as JWKS or PEM. If omitted, the leader fetches them from the issuer."},
	"trust.ca":            {Text: "Certificates in PEM to trust in addition to the system's, when the keys are fetched."},
	"trust.robots":        {Text: "Which tokens may log in as which robot.", IsRequired: true},
	"trust.robots.robot":  {Text: "The robot's name, which clients send as the user name.", IsRequired: true},
	"trust.robots.claims": {Text: "The values that a token's claims must all have. A value that ends in * is a prefix.", IsRequired: true},

	"settings":              {Text: "Settings of the whole mesh. An omitted setting is unchanged."},
	"settings.copies":       {Text: "Number of copies of each blob, from 1 to 15."},
	"settings.survive":      {Text: "The loss that a confirmed push must survive.", Values: []string{admin.SurviveNode, admin.SurviveZone}},
	"settings.mainZone":     {Text: `The zone that holds the leader; "" for none.`},
	"settings.keepUntagged": {Text: "How long an image without a tag is kept: forever, or a duration such as 30d."},
}
