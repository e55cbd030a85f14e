package auth_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// One robot lasts a day, and one 90 days. The node runs at some time, and then boots at another.
func TestExpiryAfterBootWithWrongClock(t *testing.T) {
	const day = 24 * time.Hour
	made := morning().now()
	later, unset, ahead := made.Add(2*day), time.Unix(60, 0), made.AddDate(10, 0, 0)
	for _, row := range []struct {
		name                string
		ran, logTime, boots time.Time
		dayErr              *oci.Error
	}{
		{"1970, after the robot expired on an idle mesh", later, made, unset, oci.ErrUnauthorized},
		{"1970, after the robot expired while the node was off", made, later, unset, oci.ErrUnauthorized},
		{"1970, before the robot expires", made, made, unset, nil},
		{"two days behind", later, made, made.Add(time.Hour), oci.ErrUnauthorized},
		{"right, after a boot years ahead", ahead, ahead, made.Add(time.Hour), nil},
	} {
		t.Run(row.name, func(t *testing.T) {
			m, c := newAgreed(), morning()
			n := newNode(t, m, c, nil)
			furnish(t, n)
			secrets := map[string]string{}
			for name, span := range map[string]time.Duration{"daily": day, "quarterly": 90 * day} {
				_, secret, _, err := n.AddRobot(ctxOf(t), "test", name, made.Add(span), false)
				wantErr(t, "add "+name, err, nil)
				secrets[name] = secret
			}
			c.pass(row.ran.Sub(made))
			mark, _ := n.MarkExpiredAccounts()
			if _, hasChanged := n.MarkExpiredAccounts(); hasChanged {
				t.Error("the mark is to be stored again")
			}
			n = newNode(t, m, newClock(row.boots), func(cfg *auth.Config) {
				cfg.ExpiryMark, cfg.LogTime = mark, func() time.Time { return row.logTime }
			})
			wantErr(t, "daily", n.may(basic("daily", secrets["daily"]), "shared/x", auth.Pull), row.dayErr)
			wantErr(t, "quarterly", n.may(basic("quarterly", secrets["quarterly"]), "shared/x", auth.Pull), nil)
		})
	}
}

// A clock that was months ahead is corrected while the node runs. A step back to 1970 is no correction.
func TestCorrectedClockUndoesExpiryMark(t *testing.T) {
	const day = 24 * time.Hour
	n := house(t)
	made, secrets := n.clock.now(), map[string]string{}
	for name, span := range map[string]time.Duration{"daily": day, "quarterly": 90 * day} {
		_, secret, _, err := n.AddRobot(ctxOf(t), "test", name, made.Add(span), false)
		wantErr(t, "add "+name, err, nil)
		secrets[name] = secret
	}
	for _, step := range []struct {
		to           time.Time
		quarterlyErr *oci.Error
	}{
		{made.Add(200 * day), oci.ErrUnauthorized},
		{time.Unix(60, 0), oci.ErrUnauthorized},
		{made.Add(200 * day), oci.ErrUnauthorized},
		{made.Add(2 * day), nil},
		{time.Unix(60, 0), nil},
	} {
		n.clock.pass(step.to.Sub(n.clock.now()))
		n.MarkExpiredAccounts()
		wantErr(t, "daily at "+step.to.String(), n.may(basic("daily", secrets["daily"]), "shared/x", auth.Pull), oci.ErrUnauthorized)
		wantErr(t, "quarterly at "+step.to.String(), n.may(basic("quarterly", secrets["quarterly"]), "shared/x", auth.Pull), step.quarterlyErr)
	}
}

// A clock that was months ahead and is right at the next boot looks like one that has lost its time.
// Rotating the robot repairs that.
func TestRotationUndoesWrongExpiryMark(t *testing.T) {
	n := house(t)
	_, _, _, err := n.AddRobot(ctxOf(t), "test", "ci", n.clock.now().Add(time.Hour), false)
	wantErr(t, "add", err, nil)
	n.clock.pass(1000 * time.Hour)
	n.MarkExpiredAccounts()
	n.clock.pass(-1000 * time.Hour)
	rotated, err := n.Rotate(ctxOf(t), "test", "ci", admin.NewSecret{})
	wantErr(t, "rotate", err, nil)
	wantErr(t, "the new secret", n.may(basic("ci", rotated.Secret), "shared/x", auth.Pull), nil)
}

func TestMarkFromYearsAheadIsDropped(t *testing.T) {
	const year = 365 * 24 * time.Hour
	n := house(t)
	_, secret, _, err := n.AddRobot(ctxOf(t), "test", "ci", n.clock.now().Add(18*year/10), false)
	wantErr(t, "add", err, nil)
	n.clock.pass(2 * year)
	n.MarkExpiredAccounts()
	n.clock.pass(-2 * year)
	n.MarkExpiredAccounts()
	n.clock.pass(15 * year / 10)
	wantErr(t, "before the robot expires", n.may(basic("ci", secret), "shared/x", auth.Pull), nil)
}

func TestKeyOfTheFutureIsRotated(t *testing.T) {
	const decade = 10 * 365 * 24 * time.Hour
	n := house(t)
	n.clock.pass(decade)
	n.token(t, "ann", annPassword)
	n.clock.pass(-decade)
	for want := 1; want <= 2; want++ {
		n.token(t, "ann", annPassword)
		if keys := signingKeys(t, n); len(keys) != want {
			t.Errorf("%d keys on day %d", len(keys), want)
		}
		n.clock.pass(25 * time.Hour)
	}
}

func TestWhenTheExpiryMarkChanges(t *testing.T) {
	const hour, year, leeway = time.Hour, 365 * 24 * time.Hour, 5 * time.Minute
	now := morning().now()
	hash := strings.TrimSpace(strings.TrimPrefix(line(t, "ci", "secret", 4), "ci:"))

	// Times are relative to now. The accounts have the revisions 1, 2 and so on, and 0 means no expiry.
	for name, row := range map[string]struct {
		expiries        []time.Duration
		markAt, setBack time.Duration
		markRevision    uint64
		wantChange      bool
		wantRevision    uint64
	}{
		"an account without an expiry":        {expiries: []time.Duration{0}, markAt: -hour},
		"an account that the mark covers":     {expiries: []time.Duration{-hour}, markAt: -hour, markRevision: 1, wantRevision: 1},
		"an expiry after the mark":            {expiries: []time.Duration{-hour}, markAt: -2 * hour, markRevision: 1, wantChange: true, wantRevision: 1},
		"an account newer than the mark":      {expiries: []time.Duration{-hour, -hour, hour}, markAt: -hour, markRevision: 1, wantChange: true, wantRevision: 2},
		"a mark a year ahead":                 {expiries: []time.Duration{0}, markAt: year, markRevision: 1, wantRevision: 1},
		"a mark further ahead":                {expiries: []time.Duration{0}, markAt: year + 1, markRevision: 1, wantChange: true},
		"that mark before accounts are known": {markAt: year + 1, markRevision: 1, wantRevision: 1},
		"a step back within the leeway":       {expiries: []time.Duration{0}, markAt: hour, markRevision: 1, setBack: leeway, wantRevision: 1},
		"a corrected clock":                   {expiries: []time.Duration{0}, markAt: hour, markRevision: 1, setBack: leeway + time.Second, wantChange: true},
		"a correction after the mark":         {expiries: []time.Duration{0}, markAt: -hour, markRevision: 1, setBack: hour, wantRevision: 1},
	} {
		m := newAgreed()
		for i, expiry := range row.expiries {
			expires := time.Time{}
			if expiry != 0 {
				expires = now.Add(expiry)
			}
			m.put(fmt.Sprint("auth/account/ci", i), fmt.Sprintf(`{"kind":"robot","hash":%q,"expires":%q}`, hash, expires.Format(time.RFC3339)))
		}

		// Accounts are visited in random order.
		for range 50 {
			n := newNode(t, m, newClock(now.Add(row.setBack)), func(cfg *auth.Config) {
				cfg.ExpiryMark = auth.ExpiryMark{At: now.Add(row.markAt), Revision: row.markRevision}
			})
			if row.setBack > 0 {
				n.MarkExpiredAccounts()
				n.clock.pass(-row.setBack)
			}

			if mark, hasChanged := n.MarkExpiredAccounts(); hasChanged != row.wantChange || mark.Revision != row.wantRevision {
				t.Fatalf("%s: got the revision %d, changed: %t; want %d, %t", name, mark.Revision, hasChanged, row.wantRevision, row.wantChange)
			}
			if len(row.expiries) < 2 {
				break
			}
		}
	}
}

func TestUnreadableSettingsKeepTheExpiryMark(t *testing.T) {
	old := auth.ExpiryMark{At: morning().now(), Revision: 1}
	n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) {
		cfg.Settings = unlistable{cfg.Settings}
		cfg.ExpiryMark = old
	})

	if mark, hasChanged := n.MarkExpiredAccounts(); mark != old || hasChanged {
		t.Errorf("got %+v, changed: %t; want %+v unchanged", mark, hasChanged, old)
	}
}
