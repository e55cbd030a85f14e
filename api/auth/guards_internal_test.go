package auth

import (
	"errors"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestWhichLoginsAreCached(t *testing.T) {
	ofLength := func(prefix string, length int) string { return prefix + strings.Repeat("a", length-len(prefix)) }
	user := Principal{name: "ann"}
	withToken := Principal{name: "ann", token: &verifiedToken{}}
	workload := Principal{name: "ci", workload: &workloadLogin{}}

	for name, row := range map[string]struct {
		header string
		p      Principal
		want   bool
	}{
		"the longest password":        {ofLength("Basic ", 256), user, true},
		"a longer password":           {ofLength("Basic ", 257), user, false},
		"the longest token":           {ofLength("Bearer ", 2<<10), withToken, true},
		"a longer token":              {ofLength("Bearer ", 2<<10+1), withToken, false},
		"another spelling of Bearer":  {"bearer a", withToken, false},
		"the longest workload token":  {ofLength("Basic ", 12<<10), workload, true},
		"a longer workload token":     {ofLength("Basic ", 12<<10+1), workload, false},
		"an exchanged password":       {"Basic a", Principal{name: "ci", workload: &workloadLogin{isByPassword: true}}, false},
		"a site":                      {"Basic a", Principal{name: sitePrefix + "shop"}, false},
		"a token of the token server": {"Bearer a", Principal{name: "token:ann", external: &externalToken{}}, false},
		"a certificate":               {"Basic Og==", Principal{name: "ann", byCertificate: true}, false},
	} {
		if got := isCacheable(row.header, row.p); got != row.want {
			t.Errorf("%s is cached: %t, want %t", name, got, row.want)
		}
	}
}

func TestLoginCacheHoldsNoPassword(t *testing.T) {
	c := newLoginCache()
	for header, want := range map[string]struct{ isOfWorkload, isHashed bool }{
		"Basic " + strings.Repeat("a", 250):  {false, true},
		"Basic " + strings.Repeat("a", 251):  {true, false},
		"Bearer " + strings.Repeat("a", 300): {false, false},
	} {
		part, key := c.selectPartAndKey(header)
		if (part == c.workloads) != want.isOfWorkload || (key.text == "") != want.isHashed {
			t.Errorf("the header %.8s of %d bytes has the key %.8q; want %+v", header, len(header), key.text, want)
		}

		_, elsewhere := newLoginCache().selectPartAndKey(header)
		if want.isHashed && elsewhere == key {
			t.Error("two processes have the same hash of a password, so it has no salt")
		}
	}
}

func TestEachStateOfAnAccountDecides(t *testing.T) {
	now := time.Date(2026, 3, 4, 8, 0, 0, 0, time.UTC)
	a := &Authority{now: func() time.Time { return now }, lookupSite: func(string) (Site, bool, error) { return Site{SecretHash: "g1"}, true, nil }}
	a.expiryMark.Store(&ExpiryMark{})
	ann := Principal{name: "ann", generation: "g1"}
	annsMachine := Principal{name: "ann", byCertificate: true}
	external := func(subject string) Principal {
		return Principal{name: externalPrefix + subject, external: &externalToken{content: &idp.RegistryToken{Subject: subject}}}
	}
	withOldSecret := func(expires time.Time) *account {
		return &account{generation: "g2", record: accountRecord{Secrets: []secretRecord{{Generation: "g1", Expires: expires}}}}
	}

	for name, row := range map[string]struct {
		p                Principal
		ann              *account
		removal          removalRecord
		isValid, isAdmin bool
	}{
		"an anonymous client":          {isValid: true},
		"an administrator":             {p: ann, ann: &account{generation: "g1", isAdmin: true}, isValid: true, isAdmin: true},
		"another generation":           {p: ann, ann: &account{generation: "g2", isAdmin: true}},
		"no account":                   {p: ann},
		"an old secret that is valid":  {p: ann, ann: withOldSecret(now.Add(time.Second)), isValid: true},
		"an old secret that has ended": {p: ann, ann: withOldSecret(now)},
		"one second left":              {p: ann, ann: &account{generation: "g1", expiresAt: now.Add(time.Second)}, isValid: true},
		"no second left":               {p: ann, ann: &account{generation: "g1", expiresAt: now, isAdmin: true}},
		"an unreadable account":        {p: ann, ann: &account{generation: "g1", isBroken: true}},
		"a refused account":            {p: ann, ann: &account{generation: "g1", refusal: errNotAdmitted}},
		"a person without an expiry":   {p: ann, ann: &account{generation: "g1", kind: admin.SSOAccount}},

		"a removed line of htpasswd":      {p: ann, ann: &account{generation: "g1", kind: admin.FileAccount}, removal: removalRecord{EndsHtpasswd: true}},
		"a line beside another removal":   {p: ann, ann: &account{generation: "g1", kind: admin.FileAccount}, removal: removalRecord{EndsCertificate: true}, isValid: true},
		"an account that was added again": {p: ann, ann: &account{generation: "g1"}, removal: removalRecord{EndsHtpasswd: true, EndsCertificate: true}, isValid: true},

		"a certificate alone":               {p: annsMachine, isValid: true},
		"a certificate of an administrator": {p: annsMachine, ann: &account{generation: "g1", isAdmin: true}, isValid: true, isAdmin: true},
		"a removed certificate":             {p: annsMachine, removal: removalRecord{EndsCertificate: true}},
		"a blocked certificate":             {p: Principal{name: "eve", byCertificate: true}},

		"a site":                             {p: Principal{name: sitePrefix + "shop", generation: "g1"}, isValid: true},
		"a site with an earlier secret":      {p: Principal{name: sitePrefix + "shop", generation: "g0"}},
		"a subject named like an admin":      {p: external("ann"), ann: &account{isAdmin: true}, isValid: true},
		"a blocked subject":                  {p: external("Eve")},
		"a workload without its trust entry": {p: Principal{name: "ann", generation: "g1", workload: &workloadLogin{}}, ann: &account{generation: "g1"}},
	} {
		s := &snapshot{
			accounts: map[string]*account{}, tokenServer: &tokenServer{},
			blocks: map[string]blockRecord{"eve": {}}, removals: map[string]removalRecord{"ann": row.removal},
		}
		if row.ann != nil {
			s.accounts["ann"] = row.ann
		}

		isAdmin, err := a.revalidatePrincipal(s, row.p)
		if (err == nil) != row.isValid || isAdmin != row.isAdmin || (err != nil && !errors.Is(err, oci.ErrUnauthorized)) {
			t.Errorf("%s: got an administrator: %t, and %v; want one: %t, and valid: %t", name, isAdmin, err, row.isAdmin, row.isValid)
		}
	}
}

func TestCertificateIsNeverASite(t *testing.T) {
	if name, isSite := (Principal{name: sitePrefix + "shop", byCertificate: true}).SiteName(); isSite {
		t.Errorf("a certificate counts as the site %s", name)
	}
}

func TestTokenOfAServerThatHasChanged(t *testing.T) {
	token := &externalToken{content: &idp.RegistryToken{Anchor: "key"}, serverSum: [32]byte{1}}
	for name, server := range map[string]*tokenServer{
		"removed":         nil,
		"unreadable":      {},
		"without the key": {verifier: idp.NewRegistryVerifier("", "", idp.RootCerts{}, idp.KeySet{}, nil)},
	} {
		s := &snapshot{tokenServer: server, policy: &compiledPolicy{}}
		token.grant = grant{repositories: map[string]Action{"app": Pull}, coversCatalog: true}

		_, ofList := token.catalogFilter(s)
		if ofPull := token.allow(s, "app", Pull); !errors.Is(ofPull, oci.ErrUnauthorized) || !errors.Is(ofList, oci.ErrUnauthorized) {
			t.Errorf("with a token server that is %s, a pull got %v and the list %v; want both refused", name, ofPull, ofList)
		}
	}
}

func TestPathsOfTheTokenServer(t *testing.T) {
	for path, want := range map[string]bool{
		"/v2": true, "/v2/": true, "/v2/app/tags/list": true, "/v2/app/_flotilla/push/check": true,
		"/v2/token": false, "/v2/_flotilla/mesh/status": false, "/v2x": false, "/flotilla/v1/status": false,
	} {
		r := httptest.NewRequest("GET", path, nil)
		if got := (&snapshot{tokenServer: &tokenServer{}}).usesTokenServer(r); got != want || new(snapshot).usesTokenServer(r) {
			t.Errorf("a token server is responsible for %s: %t, want %t, and only if there is one", path, got, want)
		}
	}
}

func TestEachEntryOfWhoDecides(t *testing.T) {
	ann := ruleSubject{name: "ann", groups: []string{"dev"}}
	robot := ruleSubject{name: "shop+ci", team: "shop"}
	for _, row := range []struct {
		entry string
		who   ruleSubject
		want  bool
	}{
		{"*", ann, true},
		{"*", ruleSubject{}, false},
		{"ann", ann, true},
		{"an", ann, false},
		{"a*", ann, true},
		{"b*", ann, false},
		{"group:dev", ann, true},
		{"group:ann", ann, false},
		{"dev", ann, false},
		{"team:shop", robot, true},
		{"team:bank", robot, false},
		{"team:*", ann, false},
	} {
		m := compileWho([]string{row.entry})
		if got := m.matches(row.who); got != row.want {
			t.Errorf("%s matches %+v: %t, want %t", row.entry, row.who, got, row.want)
		}
	}
}

func TestNamesOfATeamsRobots(t *testing.T) {
	longest := "shop+" + strings.Repeat("a", 59)
	for name, want := range map[string]string{"shop+ci": "shop", longest: "shop", longest + "a": "", "shop": "", "shop+": "", "Shop+ci": "", "shop+a+b": ""} {
		if got := TeamOfRobot(name); got != want {
			t.Errorf("the team of %s is %q, want %q", name, got, want)
		}
	}
}

func TestFolderOfATeam(t *testing.T) {
	p := &compiledPolicy{}
	p.attachAccountsAndTeams(nil, map[string]*team{
		"a":      {name: "a", record: teamRecord{Folder: "a"}},
		"shop":   {name: "shop", record: teamRecord{Folder: "apps/shop"}},
		"broken": {name: "broken", record: teamRecord{Folder: "broken"}, isBroken: true},
	})
	for repo, want := range map[string]string{
		"a": "a", "a/b/c": "a", "apps/shop": "shop", "apps/shop/x": "shop", "apps": "", "apps/shopping": "", "b/a": "", "broken/x": "",
	} {
		got := ""
		if team := p.findTeamOf(repo); team != nil {
			got = team.name
		}
		if got != want || isInFolder("apps/shop", repo) != (want == "shop") {
			t.Errorf("%s belongs to the team %q, want %q; it is in apps/shop: %t", repo, got, want, isInFolder("apps/shop", repo))
		}
	}
}

// Validation refuses such rules for a team, so only a record of another version could have them.
func TestOnlyRulesForEverythingGrantManagement(t *testing.T) {
	all := []string{"pull", "admin", "audit"}
	p := compilePolicy(Document{Rules: []Rule{
		{Who: []string{"ann"}, Repositories: []string{"app"}, Allow: all},
		{Who: []string{"root", "team:shop"}, Repositories: []string{"**"}, Allow: all},
		{Who: []string{"auditor"}, Repositories: []string{"**"}, Allow: []string{"audit"}},
	}})
	shop := &team{name: "shop", record: teamRecord{Folder: "shop"}, rules: compileRules("shop", []Rule{{Who: []string{"bob"}, Repositories: []string{"shop/**"}, Allow: all}})}
	p.attachAccountsAndTeams(func(name string) (*account, bool) { return &account{team: TeamOfRobot(name)}, true }, map[string]*team{"shop": shop})

	for _, row := range []struct {
		name, repo string
		want       Action
	}{
		{"ann", "app", Pull},
		{"bob", "shop/app", Pull},
		{"shop+ci", "app", Pull},
		{"auditor", "app", Audit | List},
		{"root", "app", Pull | List | Admin | Audit},
		{"", "app", 0},
	} {
		if got := p.allowedActions(row.name, false, row.repo); got != row.want || p.adminActionFromRules(row.name) != row.want&Admin {
			t.Errorf("%q may %s in %s, and its rules make it %q; want %s", row.name, got, row.repo, p.adminActionFromRules(row.name), row.want)
		}
	}
	for _, name := range []string{"", "shop+ci"} {
		if e := p.evaluate(name, "other"); e.meshWideRule != -1 || e.teamRule != -1 || (name == "" && e.meshRule != -1) {
			t.Errorf("%q gets rights from the rules %+v, want none", name, e)
		}
	}
}

// An account may be in a group that it does not store, so an earlier rule for that group limits its list too.
func TestRepositoryListKeepsRulesOfOmittedGroups(t *testing.T) {
	p := compilePolicy(Document{Rules: []Rule{
		{Who: []string{"group:guests"}, Repositories: []string{"app"}, Allow: []string{"pull"}},
		{Who: []string{"ann"}, Repositories: []string{"app"}, Allow: []string{"pull", "list"}},
	}})
	ann := &account{omittedGroups: map[groupFingerprint]bool{fingerprintGroup("guests"): true}}
	p.attachAccountsAndTeams(func(string) (*account, bool) { return ann, true }, nil)

	if got := p.filterRulesFor("ann").allowedActions("ann", false, "app"); got != Pull {
		t.Errorf("for the repository list, ann may %s, want only pull", got)
	}
}

func TestDenialsThatEndTheManagementOfATeam(t *testing.T) {
	rule := func(who, repositories, allow string) Rule {
		return Rule{Who: []string{who}, Repositories: []string{repositories}, Allow: strings.Fields(allow)}
	}
	for name, row := range map[string]struct {
		rules  []Rule
		addsUp bool
		want   int
	}{
		"a denial of the folder":            {rules: []Rule{rule("ann", "shop/**", "")}, want: 0},
		"a denial of a part":                {rules: []Rule{rule("ann", "shop/a", "")}, want: 0},
		"a denial elsewhere":                {rules: []Rule{rule("ann", "bank/**", "")}, want: -1},
		"a denial for another":              {rules: []Rule{rule("bob", "shop/**", "")}, want: -1},
		"a part that robots lack too":       {rules: []Rule{rule("*", "shop/a", "")}, want: -1},
		"the folder, for everyone":          {rules: []Rule{rule("*", "shop/**", "")}, want: 0},
		"a part that robots have":           {rules: []Rule{rule("team:shop", "shop/a", "pull"), rule("*", "shop/a", "")}, want: 1},
		"a part that other robots have":     {rules: []Rule{rule("team:bank", "shop/a", "pull"), rule("*", "shop/a", "")}, want: -1},
		"a part that robots lack twice":     {rules: []Rule{rule("team:shop", "shop/a", ""), rule("*", "shop/a", "")}, want: -1},
		"a part after a grant of it":        {rules: []Rule{rule("ann", "shop/a", "pull"), rule("ann", "shop/a", "")}, want: -1},
		"a part after a grant of another":   {rules: []Rule{rule("ann", "shop/b", "pull"), rule("ann", "shop/a", "")}, want: 1},
		"a denial after a grant of all":     {rules: []Rule{rule("ann", "shop/**", "pull"), rule("ann", "**", "")}, want: -1},
		"a denial after the right to audit": {rules: []Rule{rule("ann", "**", "audit"), rule("ann", "shop/a", "")}, want: 1},
		"a denial among rules that add up":  {rules: []Rule{rule("ann", "shop/**", "pull"), rule("ann", "shop/a", "")}, addsUp: true, want: 1},
	} {
		document := Document{Rules: row.rules, AddUpRules: row.addsUp}
		s := &snapshot{document: document, policy: compilePolicy(document)}
		shop := &team{name: "shop", record: teamRecord{Folder: "shop"}, admins: compileWho([]string{"ann"})}
		ann := ruleSubject{name: "ann"}
		if got := s.findDenialInFolder(shop, ann); got != row.want || s.mayManage(shop, ann) != (row.want < 0) {
			t.Errorf("%s: the rule %d ends the management, want %d; ann may manage: %t", name, got, row.want, s.mayManage(shop, ann))
		}
	}
}

func TestMalformedNameIsInNoTeamsFolder(t *testing.T) {
	p := &compiledPolicy{}
	p.attachAccountsAndTeams(func(string) (*account, bool) { return nil, false }, map[string]*team{"shop": {name: "shop", record: teamRecord{Folder: "shop"}, admins: compileWho([]string{"ann"})}})
	for repo, want := range map[string]Action{"shop/app": repositoryActions, "shop/../bank": 0} {
		if got := p.evaluate("ann", repo).fromTeam; got != want {
			t.Errorf("in %s, the team grants its administrator %q, want %q", repo, got, want)
		}
	}
}

func TestCertificateDoesNotManageThePasswordsOfItsNamesake(t *testing.T) {
	a := &Authority{now: time.Now}
	a.expiryMark.Store(&ExpiryMark{})
	s := &snapshot{accounts: map[string]*account{"ann": {kind: admin.SSOAccount, expiresAt: time.Now().Add(time.Hour)}}}
	for byCertificate, want := range map[bool]error{false: nil, true: oci.ErrDenied} {
		if _, err := a.findOwnSSOAccount(s, Principal{name: "ann", byCertificate: byCertificate}); !errors.Is(err, want) {
			t.Errorf("ann, by a certificate: %t; got %v, want %v", byCertificate, err, want)
		}
	}
}

func TestWhoAdministersATeam(t *testing.T) {
	shop := &team{admins: compileWho([]string{"group:owners"})}
	owner := ruleSubject{name: "ann", groups: []string{"owners"}}
	robot := ruleSubject{name: "shop+ci", team: "shop", groups: owner.groups}
	if !shop.isAdministeredBy(owner) || shop.isAdministeredBy(robot) {
		t.Error("of the members of its group of administrators, a team must accept a user, and refuse a team's robot")
	}
	if s := (&snapshot{policy: &compiledPolicy{isBroken: true}}); s.mayManage(shop, owner) {
		t.Error("a team can be managed although the policy, which may deny that, is unreadable")
	}
}

func TestLengthOfBasicCredentials(t *testing.T) {
	const nameAndColon = "YW46"
	for length, isValid := range map[int]bool{12 << 10: true, 12<<10 + 4: false} {
		if _, _, err := parseBasicCredentials(nameAndColon + strings.Repeat("A", length-len(nameAndColon))); (err == nil) != isValid {
			t.Errorf("credentials of %d bytes: got %v, want them valid: %t", length, err, isValid)
		}
	}
}

func TestClaimsOfAGrantAreSorted(t *testing.T) {
	g := grant{coversCatalog: true, repositories: map[string]Action{"none": 0}}
	want := []string{catalogName}
	for _, letter := range "abcdefghijklm" {
		g.repositories[string(letter)] = Pull
		want = append(want, string(letter))
	}

	var got []string
	for _, claim := range g.toAccessClaims() {
		got = append(got, claim.Name)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the claims are for %q, want %q", got, want)
	}
}

func TestOnlyTheClaimOfTheCatalogCoversIt(t *testing.T) {
	for _, claim := range []accessClaim{{registryType, "other", []string{"*"}}, {"other", catalogName, []string{"*"}}} {
		if g := grantFromClaims([]accessClaim{claim}); g.coversCatalog || len(g.repositories) > 0 {
			t.Errorf("the claim %v grants %s, want nothing", claim, g)
		}
		if g := new(tokenServer).grantFor([]idp.RegistryAccess{idp.RegistryAccess(claim)}); g.coversCatalog || len(g.repositories) > 0 {
			t.Errorf("the token server's claim %v grants %s, want nothing", claim, g)
		}
	}
}

func TestEveryCheckSeesThatATokenServerIsGone(t *testing.T) {
	p := Principal{name: "token:ann", external: &externalToken{content: &idp.RegistryToken{}}}
	if _, err := new(Authority).revalidatePrincipal(&snapshot{}, p); !errors.Is(err, oci.ErrUnauthorized) {
		t.Errorf("a token of a removed token server: got %v, want %v", err, oci.ErrUnauthorized)
	}
}

func TestTokenServerGrantsOnlyValidNames(t *testing.T) {
	server := &tokenServer{prefix: "gitlab/"}
	if g := server.grantFor([]idp.RegistryAccess{{Type: repositoryType, Name: "../app", Actions: []string{"pull"}}}); len(g.repositories) > 0 {
		t.Errorf("an invalid name grants %s, want nothing", g)
	}
}

// A value that follows the policy could be a restriction of a later version.
func TestStoredPolicyIsOneValue(t *testing.T) {
	if _, policy, err := parsePolicy([]byte("{} {}")); err == nil || !policy.isBroken {
		t.Errorf("two values: got %v, want a policy that allows nothing", err)
	}
}

func TestRulesThatAddUp(t *testing.T) {
	rule := func(who, allow string) Rule {
		return Rule{Who: []string{who}, Repositories: []string{"**"}, Allow: []string{allow}}
	}
	rules := []Rule{rule("ann", "pull"), rule("bob", "push"), rule("*", "admin")}
	for _, row := range []struct {
		name   string
		addsUp bool
		rule   int
		want   Action
	}{
		{"ann", false, 0, Pull},
		{"ann", true, 0, Pull | Admin | Audit},
		{"bob", true, 1, Push | Admin | Audit},
	} {
		p := compilePolicy(Document{Rules: rules, AddUpRules: row.addsUp})
		p.attachAccountsAndTeams(func(string) (*account, bool) { return nil, false }, nil)
		if e := p.evaluate(row.name, "app"); e.actions() != row.want || e.meshRule != row.rule {
			t.Errorf("%+v: got %s by the rule %d", row, e.actions(), e.meshRule)
		}
	}
}

func TestLogoutsOfOneAccountEndNoSessionOfAnother(t *testing.T) {
	entries := []revocation{{"bob", "1", 1}, {"bob", "2", 2}, {"ann", "3", 3}, {"ann", "4", 4}}
	if got := mergeOldestRevocations(slices.Clone(entries), "ann", 2); !slices.Equal(got, entries) {
		t.Errorf("ann's two logouts at a limit of two became %v, want them unchanged", got)
	}
}

func TestFolderNeedsItsWholeName(t *testing.T) {
	for _, name := range []string{"", "/shop"} {
		if isInFolder("shop", name) {
			t.Errorf("%q is in the folder shop", name)
		}
	}
}

func TestBasicCredentialsNeedAColon(t *testing.T) {
	// Without it, an empty header would count as the empty login of a client with a certificate.
	if _, _, err := parseBasicCredentials(""); err == nil {
		t.Error("empty credentials are accepted, want an error")
	}
}

func TestASiteThatIsRemovedDuringARequestMayDoNothing(t *testing.T) {
	site := Site{SecretHash: "g1", Allow: parsePatterns([]string{"app"})}
	p := Principal{name: sitePrefix + "shop", generation: site.generation()}
	for exists, want := range map[bool]Action{true: Pull | List, false: 0} {
		a := &Authority{lookupSite: func(string) (Site, bool, error) { return site, exists, nil }}

		if got := a.allowedActions(&compiledPolicy{}, p, false, "app"); got != want {
			t.Errorf("the site exists: %t, and may %q; want %q", exists, got, want)
		}
	}
}

func TestCompactTokenHasOneSpelling(t *testing.T) {
	keys := &keyring{keys: []tokenKey{{ID: "0123456789abcdef", Key: []byte("key")}}}
	token := encodeCompactToken(keys.keys[0], "mesh", tokenContent{subject: "ann"})
	for text, want := range map[string]error{token: nil, token + "\n": errMalformedToken} {
		if _, err := decodeCompactToken(text, "mesh", keys); err != want {
			t.Errorf("decoding %q: got %v, want %v", text, err, want)
		}
	}
}

// ReconsiderPush returns what the token endpoint makes of a refusal of the robot ci, which asks to push to team/app.
func (a *Authority) ReconsiderPush(password string, refusal error) error {
	requested := grant{repositories: map[string]Action{"team/app": Push}}
	_, err := a.reconsiderWorkload(httptest.NewRequest("GET", "/token", nil), "ci", password, requested, refusal)
	return err
}

// UploadQueryWithoutKey is UploadQuery with the zero key, which a failed search for a key returns.
func (a *Authority) UploadQueryWithoutKey(p Principal, repo, id string) string {
	return uploadTicketParam + "=" + a.signUploadTicket(tokenKey{}, p, repo, id)
}

// SignIncompleteTokens returns a session and a refresh token that name no account, and an exchanged password of p that
// names no workload.
func (a *Authority) SignIncompleteTokens(t *testing.T, p Principal) (session, refresh, password string) {
	sign := func(tokenType string, p Principal) string {
		token, err := a.signToken(t.Context(), tokenType, p, grant{}, a.now(), a.now().Add(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	return sign(sessionTokenType, Principal{}), sign(refreshTokenType, Principal{}), exchangedPasswordPrefix + sign(passwordType, p)
}
