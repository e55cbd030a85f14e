package auth

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const oneDay = 24 * time.Hour

var testNow = time.Date(2026, 3, 4, 8, 0, 0, 0, time.UTC)

// newStoppedAuthority returns an Authority without settings, whose clock stays at testNow.
func newStoppedAuthority(mark ExpiryMark) *Authority {
	a := &Authority{now: func() time.Time { return testNow }}
	a.expiryMark.Store(&mark)
	return a
}

// readOnlyStore is enough for a plan that is never committed.
type readOnlyStore struct {
	settings.Store
	records []settings.Record
}

func (s readOnlyStore) List(prefix string) ([]settings.Record, error) {
	return slices.DeleteFunc(slices.Clone(s.records), func(r settings.Record) bool { return !strings.HasPrefix(r.Key, prefix) }), nil
}

func TestUsedStatesAreLimitedAndExpire(t *testing.T) {
	for name, row := range map[string]struct {
		account    string
		count      int
		age        time.Duration
		state      string
		want       error
		wantStored int
	}{
		"the last login of an account":    {"ann", 19, 0, "new", nil, 20},
		"one more of that account":        {"ann", 20, 0, "new", oci.ErrTooManyRequests, 20},
		"logins of a longer name":         {"anna", 20, 0, "new", nil, 21},
		"the last login of the mesh":      {"bob", 999, 0, "new", nil, 1000},
		"one more in the mesh":            {"bob", 1000, 0, "new", oci.ErrTooManyRequests, 1000},
		"states in their last second":     {"ann", 20, usedStateTTL, "new", oci.ErrTooManyRequests, 20},
		"expired states":                  {"ann", 20, usedStateTTL + time.Second, "new", nil, 1},
		"states from a clock far ahead":   {"ann", 20, -usedStateTTL - time.Second, "new", nil, 1},
		"a state that another has used":   {"bob", 2, 0, "state1", errReplayedState, 2},
		"the beginning of the used state": {"bob", 2, 0, "state", nil, 3},
	} {
		var store readOnlyStore
		for i := range row.count {
			value := fmt.Appendf(nil, `{"account":%q,"started":%d}`, row.account, testNow.Add(-row.age).Unix())
			store.records = append(store.records, settings.Record{Key: fmt.Sprint("session/login/state", i), Value: value, Revision: 1})
		}
		p := settings.NewPlan(store)

		err := newStoppedAuthority(ExpiryMark{}).stageUsedState(p, "ann", loginAttempt{Attempt: idp.Attempt{State: row.state}, Started: testNow.Unix()})

		stored, _ := usedStatesTable().Rows(p)
		if !errors.Is(err, row.want) || len(stored) != row.wantStored {
			t.Errorf("%s: got %v and %d states, want %v and %d", name, err, len(stored), row.want, row.wantStored)
		}
	}
}

func TestWhatARemovalRemembers(t *testing.T) {
	owner := ssoIdentity{"https://idp.example", "1"}
	for _, row := range []struct {
		name  string
		kind  admin.AccountKind
		owner ssoIdentity
		want  removalRecord
	}{
		{"ann", admin.UserAccount, ssoIdentity{}, removalRecord{At: testNow, EndsCertificate: true, EndsHtpasswd: true}},
		{"ann", admin.SSOAccount, ssoIdentity{}, removalRecord{At: testNow, EndsCertificate: true}},
		{"ann@example.com", admin.UserAccount, ssoIdentity{}, removalRecord{At: testNow, EndsHtpasswd: true}},
		{"ann@example.com", admin.SSOAccount, owner, removalRecord{At: testNow, Owner: owner}},
		{"ann@example.com", admin.SSOAccount, ssoIdentity{}, removalRecord{}},
		{"shop+ci", admin.RobotAccount, ssoIdentity{}, removalRecord{}},
	} {
		p := settings.NewPlan(readOnlyStore{})

		err := newStoppedAuthority(ExpiryMark{}).stageAccountRemoval(p, row.name, &account{kind: row.kind}, row.owner)

		removals, _ := removalsTable().load(p)
		if got, isStored := removals[row.name]; err != nil || got != row.want || isStored == row.want.At.IsZero() {
			t.Errorf("removing the %s %s left %+v, %v; want %+v", row.kind, row.name, removals, err, row.want)
		}
		if written, _ := p.List(removalsTable().prefix); len(written) != 1 {
			t.Errorf("removing the %s %s wrote %d settings that date it, want 1", row.kind, row.name, len(written))
		}
	}
}

func TestSecondRemovalOfANameTakesNoMoreRoom(t *testing.T) {
	records := `"user0":{"at":"2026-02-01T00:00:00Z","htpasswd":true},"zoe":{"certificate":true}`
	for i := 1; i < 99; i++ {
		records += fmt.Sprintf(`,"user%d":{"htpasswd":true}`, i)
	}
	shard := settings.Record{Key: removalsTable().prefix + usageShardOf("user0"), Value: []byte("{" + records + "}")}
	p := settings.NewPlan(readOnlyStore{records: []settings.Record{shard}})

	err := newStoppedAuthority(ExpiryMark{}).stageAccountRemoval(p, "user0", &account{kind: admin.UserAccount}, ssoIdentity{})

	if removals, _ := removalsTable().load(p); err != nil || len(removals) != 100 {
		t.Errorf("a second removal in a full shard left %d records, %v; want 100", len(removals), err)
	}
}

func TestOldSecretIsKeptForAtMost90Days(t *testing.T) {
	for keepOld, want := range map[time.Duration]int{0: 0, 1: 1, 90 * oneDay: 1, 90*oneDay + 1: 0} {
		kept, err := secretsAfterRotation("ci", &account{}, keepOld, testNow)
		if len(kept) != want || (err != nil) != (keepOld > 90*oneDay) {
			t.Errorf("keeping a secret for %s: got %d secrets and %v, want %d", keepOld, len(kept), err, want)
		}
	}
}

func TestTimeByWhichExpiryIsJudged(t *testing.T) {
	const year = 365 * oneDay
	// All times are relative to the node's clock.
	for name, row := range map[string]struct {
		created, mark, log           time.Duration
		isPermanent, isNewerThanMark bool
		wantAccount, wantSecret      time.Duration
	}{
		"a right clock":                     {log: oneDay},
		"a clock within the leeway":         {created: clockLeeway, log: oneDay},
		"a clock beyond the leeway":         {created: clockLeeway + 1, log: oneDay, wantAccount: oneDay, wantSecret: oneDay},
		"a log behind a wrong clock":        {created: oneDay, mark: -oneDay, log: -oneDay},
		"a mark a year ahead":               {mark: year, wantAccount: year, wantSecret: year},
		"a mark further ahead":              {mark: year + 1},
		"that mark with a wrong clock":      {created: oneDay, mark: year + 1, log: oneDay, wantAccount: year + 1, wantSecret: year + 1},
		"an account newer than the mark":    {mark: oneDay, isNewerThanMark: true},
		"no expiry, and a mark":             {mark: oneDay, log: oneDay, isPermanent: true},
		"no expiry, and a wrong clock":      {created: oneDay, log: oneDay, isPermanent: true, wantSecret: oneDay},
		"no expiry, and a log further back": {created: oneDay, log: -oneDay, isPermanent: true},
	} {
		a := newStoppedAuthority(ExpiryMark{At: testNow.Add(row.mark), Revision: 7})
		a.logTime = func() time.Time { return testNow.Add(row.log) }
		acc := &account{createdAt: testNow.Add(row.created), revision: 7}
		if !row.isPermanent {
			acc.expiresAt = testNow.Add(3 * year)
		}
		if row.isNewerThanMark {
			acc.revision++
		}

		ofAccount := a.nowForAccountExpiry(acc).Sub(testNow)
		ofSecret := a.nowForSecretExpiry(acc).Sub(testNow)

		if ofAccount != row.wantAccount || ofSecret != row.wantSecret {
			t.Errorf("%s: the account is judged %s ahead and its secrets %s, want %s and %s", name, ofAccount, ofSecret, row.wantAccount, row.wantSecret)
		}
	}

	if got := newStoppedAuthority(ExpiryMark{}).nowForSecretExpiry(&account{createdAt: testNow.Add(oneDay)}); got != testNow {
		t.Errorf("with a wrong clock and no log, secrets are judged at %s, want %s", got, testNow)
	}
}

func TestWhoHoldsANameOfTheProvider(t *testing.T) {
	ann := ssoIdentity{"https://idp.example", "1"}
	other := ssoIdentity{"https://idp.example", "12"}
	ofOtherIssuer := ssoIdentity{"https://idp.example.org", "1"}
	expired := func(kind admin.AccountKind, byLifetime, byRecord time.Duration) *account {
		return &account{kind: kind, expiresAt: testNow.Add(-byLifetime), record: accountRecord{SSO: ann, Expires: testNow.Add(-byRecord)}}
	}
	active := expired(admin.SSOAccount, -oneDay, -oneDay)
	abandoned := expired(admin.SSOAccount, 30*oneDay, 30*oneDay)

	for name, row := range map[string]struct {
		acc              *account
		former, claimant ssoIdentity
		allow, released  string
		want             bool
	}{
		"her own account":                   {acc: active, claimant: ann},
		"a longer subject":                  {acc: active, claimant: other, want: true},
		"her subject at another issuer":     {acc: active, claimant: ofOtherIssuer, want: true},
		"a released name":                   {acc: active, claimant: other, released: "ann"},
		"the release of a longer name":      {acc: active, claimant: other, released: "anna", want: true},
		"a local account":                   {acc: expired(admin.UserAccount, 0, 0), claimant: other},
		"an abandoned account":              {acc: abandoned, claimant: other},
		"a second early, by the lifetime":   {acc: expired(admin.SSOAccount, 30*oneDay-time.Second, 30*oneDay), claimant: other, want: true},
		"a second early, by the record":     {acc: expired(admin.SSOAccount, 30*oneDay, 30*oneDay-time.Second), claimant: other, want: true},
		"an abandoned administrator":        {acc: abandoned, claimant: other, allow: "admin", want: true},
		"an abandoned auditor":              {acc: abandoned, claimant: other, allow: "audit", want: true},
		"an abandoned name that only pulls": {acc: abandoned, claimant: other, allow: "pull"},
		"a removed administrator":           {former: ann, claimant: other, allow: "admin", want: true},
		"that administrator herself":        {former: ann, claimant: ann, allow: "admin"},
		"a name that has lost the role":     {former: ann, claimant: other},
		"an administrator's first login":    {claimant: other, allow: "admin"},
	} {
		s := &snapshot{
			accounts: map[string]*account{"ann": row.acc},
			removals: map[string]removalRecord{"ann": {Owner: row.former}},
			teams:    map[string]*team{"shop": {admins: compileWho([]string{"anna"})}},
			policy: compilePolicy(Document{Rules: []Rule{
				{Who: []string{"anna"}, Repositories: []string{"**"}, Allow: []string{"admin"}},
				{Who: []string{"ann"}, Repositories: []string{"**"}, Allow: strings.Fields(row.allow)},
			}}),
		}

		if got := s.isHeldForAnother("ann", row.claimant, map[string]time.Time{row.released: testNow}, testNow); got != row.want {
			t.Errorf("%s: the name is held for another: %t, want %t", name, got, row.want)
		}
	}

	if expired(admin.RobotAccount, 30*oneDay, 30*oneDay).isAbandoned(testNow) {
		t.Error("an expired robot counts as abandoned, want that only for accounts of the provider")
	}
}

func TestWhichAdministratorRemains(t *testing.T) {
	for name, row := range map[string]struct {
		other *account
		name  string
		want  bool
	}{
		"one with a longer name": {&account{isAdmin: true}, "root2", true},
		"an ordinary account":    {&account{}, "ann", false},
		"an expired one":         {&account{isAdmin: true, expiresAt: testNow}, "ann", false},
		"a blocked one":          {&account{isAdmin: true}, "eve", false},
	} {
		s := &snapshot{
			accounts: map[string]*account{"root": {isAdmin: true}, row.name: row.other},
			blocks:   map[string]blockRecord{"eve": {}},
			policy:   &compiledPolicy{},
		}
		s.policy.attachAccountsAndTeams(func(string) (*account, bool) { return nil, false }, nil)

		afterBlock := newStoppedAuthority(ExpiryMark{}).hasAdministratorExcept(s, "root")
		afterDemotion := s.hasOtherAdmin("root", testNow)

		if afterBlock != row.want || afterDemotion != row.want {
			t.Errorf("beside root, %s counts for a block: %t, and for a demotion: %t; want %t", name, afterBlock, afterDemotion, row.want)
		}
	}
}

func TestRemovalForgetsOnlyItsOwnAuthorAndRelease(t *testing.T) {
	shard := usageShardOf("ann")
	p := settings.NewPlan(readOnlyStore{records: []settings.Record{
		{Key: authorsTable().prefix + shard, Value: []byte(`{"ann":{},"anna":{}}`)},
		{Key: releasesTable().prefix + shard, Value: []byte(`{"ann":"2026-01-01T00:00:00Z","anna":"2026-01-01T00:00:00Z"}`)},
	}})

	err := newStoppedAuthority(ExpiryMark{}).stageAccountRemoval(p, "ann", &account{kind: admin.SSOAccount}, ssoIdentity{})

	authors, _ := authorsTable().load(p)
	releases, _ := releasesTable().load(p)
	left := slices.AppendSeq(slices.Collect(maps.Keys(authors)), maps.Keys(releases))
	if err != nil || !slices.Equal(left, []string{"anna", "anna"}) {
		t.Errorf("removing ann left authors and releases of %q, %v; want one each of anna", left, err)
	}
}

func TestOrderOfRemovalsByWorth(t *testing.T) {
	ascending := []removalRecord{
		{At: testNow, EndsCertificate: true},
		{At: testNow.Add(time.Second), EndsCertificate: true},
		{At: testNow.Add(-time.Second), EndsHtpasswd: true},
		{At: testNow.Add(-oneDay), Owner: ssoIdentity{Subject: "1"}},
	}
	for i, x := range ascending {
		for j, y := range ascending {
			if got := x.compareWorth(y); cmp.Compare(got, 0) != cmp.Compare(i, j) {
				t.Errorf("comparing %+v with %+v gives %d, want the sign of %d", x, y, got, i-j)
			}
		}
	}
}

func TestOldSecretKeepsItsGenerationAndDate(t *testing.T) {
	acc := &account{hash: []byte("hash"), generation: "g1", createdAt: testNow.Add(-oneDay), expiresAt: testNow.Add(oneDay)}
	want := []secretRecord{{Hash: "hash", Generation: "g1", Made: acc.createdAt, Expires: testNow.Add(time.Hour)}}

	if kept, err := secretsAfterRotation("ci", acc, time.Hour, testNow); err != nil || !slices.Equal(kept, want) {
		t.Errorf("a rotation keeps %+v, %v; want %+v", kept, err, want)
	}
}

func TestLatestExpiry(t *testing.T) {
	for year, want := range map[int]error{9999: nil, 10000: oci.ErrUnsupported} {
		if err := validateExpiry(time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC), testNow); !errors.Is(err, want) {
			t.Errorf("an expiry in the year %d: got %v, want %v", year, err, want)
		}
	}
}

func TestLoginRemovesExpiredAccountsOnlyForRoom(t *testing.T) {
	rec := accountRecord{Kind: admin.SSOAccount, SSO: ssoIdentity{"https://idp.example", "1"}}
	renewed := rec
	renewed.Made = testNow.Add(-oneDay)
	renewed.Expires = testNow.Add(ssoAccountTTL)
	renewed.Generation = "g1"
	wantValue, _ := json.Marshal(renewed)
	active := &account{kind: admin.SSOAccount, expiresAt: testNow.Add(time.Second)}

	for name, row := range map[string]struct {
		active, expired int
		isRenewal       bool
		growth          int // of the renewed record, in bytes
		want            error
		wantRemovals    int
	}{
		"the last place":                    {active: 4998, expired: 1},
		"no place":                          {active: 5000, want: errSSOAccountsFull},
		"the place of one expired account":  {active: 4998, expired: 2, wantRemovals: 1},
		"too few expired accounts":          {active: 5000, expired: 1, want: errSSOAccountsFull, wantRemovals: 1},
		"a larger record at the limit":      {active: 4999, isRenewal: true, growth: 1},
		"a larger record beyond the limit":  {active: 5000, isRenewal: true, growth: 1, want: errSSOAccountsFull},
		"an equal record beyond that limit": {active: 5000, isRenewal: true},
	} {
		s := &snapshot{policy: &compiledPolicy{}, accounts: map[string]*account{"ci": {kind: admin.RobotAccount, expiresAt: testNow}}}
		for i := range row.active {
			s.accounts[fmt.Sprint("active", i)] = active
		}
		for i := range row.expired {
			s.accounts[fmt.Sprint("expired", i)] = &account{kind: admin.SSOAccount, expiresAt: testNow}
		}
		if row.isRenewal {
			s.accounts["ann"] = &account{
				kind: admin.SSOAccount, record: renewed, generation: "g1", size: len(wantValue) - row.growth,
				createdAt: renewed.Made, expiresAt: testNow.Add(oneDay),
			}
		}
		p := settings.NewPlan(readOnlyStore{})

		_, err := newStoppedAuthority(ExpiryMark{}).stageSSOAccount(p, s, "ann", rec)

		if removals, _ := removalsTable().load(p); err != row.want || len(removals) != row.wantRemovals {
			t.Errorf("%s: got %v and the removals %v, want %v and %d", name, err, removals, row.want, row.wantRemovals)
		}
		if staged, _ := p.List(accountPrefix); row.isRenewal && err == nil && string(staged[0].Value) != string(wantValue) {
			t.Errorf("%s: the renewal stores %s, want %s", name, staged[0].Value, wantValue)
		}
	}
}

// StoreSSOAccount does what a login does once the issuer has vouched for person.
func (a *Authority) StoreSSOAccount(t *testing.T, issuer string, person idp.Person) error {
	attempt := loginAttempt{Attempt: idp.Attempt{State: rand.Text()}, Started: a.now().Unix()}
	_, err := a.storeSSOAccount(t.Context(), issuer, person, attempt)
	return err
}

func TestGroupsOfLoginAdminsCountAsAnAdministrator(t *testing.T) {
	s := &snapshot{login: &loginSettings{}}
	for _, groups := range [][]string{nil, {"platform"}} {
		s.login.Admins = groups

		if got := newStoppedAuthority(ExpiryMark{}).hasAdministrator(s); got != (groups != nil) {
			t.Errorf("with login.admins %q and no account, there is an administrator: %t", groups, got)
		}
	}
}

// VerifyAccountChanges lets external tests review a plan that no document section has staged.
func (a *Authority) VerifyAccountChanges(p *settings.Plan) error { return a.verifyAccountChanges(p) }

func (a *Authority) userList() accountList[admin.UserEntry] {
	return accountList[admin.UserEntry]{a, admin.UserAccount, specOfUser, accountSpec.toUserEntry}
}

// PutUserEntry stages what a document stages for a new or changed user.
func (a *Authority) PutUserEntry(ctx context.Context, p *settings.Plan, e admin.UserEntry) error {
	return a.userList().Put(ctx, p, e)
}

// DeleteUserEntry stages what a document stages for a user that it omits.
func (a *Authority) DeleteUserEntry(ctx context.Context, p *settings.Plan, e admin.UserEntry) error {
	return a.userList().Delete(ctx, p, e)
}
