package syncs

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

func TestSelectTags(t *testing.T) {
	const mixed = "latest 1.9.0 1.10.0 v1.10.0 1.11.0-rc1 2.0.0 1.9.0-alpine 1.10.0-alpine3.19 1.11.0-rc1-alpine 20240101 1234567 sha256-ab.sig"
	for name, tc := range map[string]struct {
		sync       admin.Sync
		tags, want string
	}{
		"all":                   {admin.Sync{}, mixed, mixed},
		"exclusions":            {admin.Sync{Tags: []string{"1.*"}, ExcludeTags: []string{"*-rc*", "*alpine*"}}, mixed, "1.9.0 1.10.0"},
		"range":                 {admin.Sync{Semver: ">=1.10, <2"}, mixed, "1.10.0 v1.10.0"},
		"pre-releases":          {admin.Sync{Semver: ">=1.11.0-0", ExcludeTags: []string{"*alpine"}}, mixed, "1.11.0-rc1 2.0.0"},
		"newest":                {admin.Sync{Newest: 2}, mixed, "1.10.0 v1.10.0 2.0.0"},
		"newest in a range":     {admin.Sync{Semver: "1.x", Newest: 1}, mixed, "1.10.0 v1.10.0"},
		"newest not excluded":   {admin.Sync{ExcludeTags: []string{"2.*", "v*"}, Newest: 1}, mixed, "1.10.0"},
		"fewer than newest":     {admin.Sync{Newest: 9}, "1.0 2.0", "1.0 2.0"},
		"variant, at the bound": {admin.Sync{Tags: []string{"*-alpine*"}, Semver: ">=1.9"}, mixed, "1.9.0-alpine 1.10.0-alpine3.19"},
		"latest beside a range": {admin.Sync{Tags: []string{"latest", "*"}, Newest: 1}, mixed, "latest 2.0.0"},
		"leading zeros":         {admin.Sync{Newest: 2}, "20.04 22.10 24.04 noble", "22.10 24.04"},
		"only numbers":          {admin.Sync{Newest: 2}, "9 10 11 latest", "10 11"},
		"no versions":           {admin.Sync{Newest: 2}, "main latest", ""},
	} {
		f, err := compileTagFilter(tc.sync)
		if got := strings.Join(f.selectTags(strings.Fields(tc.tags)), " "); err != nil || got != tc.want {
			t.Errorf("%s: %q, %v; want %q", name, got, err, tc.want)
		}
	}
}

func TestInvalidSyncs(t *testing.T) {
	for _, s := range []admin.Sync{
		{Semver: "newest"}, {Semver: strings.Repeat(">1 ", 100)}, {Newest: -1}, {ExcludeTags: []string{"a/b"}}, {ExcludeTags: slices.Repeat([]string{"a"}, 101)},
		{Hours: "22:00"}, {Hours: "22-6"}, {Hours: "22:00-22:00"}, {Hours: "22:00-22:01"}, {Hours: "25:00-06:00"},
	} {
		s.Repo = "a.example/app"
		if _, err := compileSync(s); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("%+v: %v", s, err)
		}
	}
}

func atHour(hour float64) time.Time {
	return time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(hour * float64(time.Hour))).In(time.FixedZone("east", 5*3600))
}

func TestDailyWindow(t *testing.T) {
	for _, tc := range []struct {
		hours     string
		now, want float64
	}{
		{"", 12, 12}, {"22:00-06:00", 22, 22}, {"22:00-06:00", 5.5, 5.5}, {"22:00-06:00", 6, 22},
		{"01:30-03:00", 1, 1.5}, {"01:30-03:00", 4, 25.5}, {"20:00-24:00", 23.5, 23.5}, {"20:00-24:00", 0, 20},
	} {
		if w, err := parseDailyWindow(tc.hours); err != nil || !w.nextOpenTime(atHour(tc.now)).Equal(atHour(tc.want)) {
			t.Errorf("%+v: %s, %v", tc, w.nextOpenTime(atHour(tc.now)), err)
		}
	}
}

func TestSyncIsBehind(t *testing.T) {
	ended := func(revision uint64, state string) outcome {
		return outcome{Of: revision, SyncStatus: admin.SyncStatus{State: state, Ended: atHour(1)}}
	}
	for name, tc := range map[string]struct {
		hours string
		last  outcome
		now   float64
		want  bool
	}{
		"just added":            {"", outcome{}, 0.5, false},
		"added in the future":   {"", outcome{}, -1, true},
		"never ended":           {"", outcome{}, 1.5, true},
		"waits for its hours":   {"22:00-06:00", ended(2, admin.SyncCurrent), 22.5, false},
		"missed its hours":      {"22:00-06:00", ended(2, admin.SyncCurrent), 31, true},
		"current":               {"", ended(2, admin.SyncCurrent), 7.5, false},
		"current long ago":      {"", ended(2, admin.SyncCurrent), 8.5, true},
		"failed":                {"", ended(2, admin.SyncBehind), 1, true},
		"changed after failing": {"", ended(1, admin.SyncBehind), 0.5, false},
		"changed, never ended":  {"", ended(1, admin.SyncCurrent), 1.5, true},
	} {
		p, err := compileSync(admin.Sync{Repo: "a.example/private", Hours: tc.hours})
		if err != nil {
			t.Fatal(err)
		}
		p.revision, p.added, p.last = 2, atHour(0), tc.last
		lines := describeSyncsBehind([]admin.SyncStatus{p.storedStatus(atHour(tc.now))})
		if len(lines) > 0 != tc.want || strings.Contains(strings.Join(lines, ""), "private") {
			t.Errorf("%s: %q", name, lines)
		}
	}
}

func TestSyncPatterns(t *testing.T) {
	st := newTestStore(newMemorySettings())
	set := st.upstreams.Current()
	for pattern, want := range map[string]string{
		"**": "**", "*": "*", "app": "app", "app-*": "app-*", "*/app": "*/app", "apps/**": "apps/**", "hq.example/**": "**", "hq.example/app": "app",
		"docker.io/**": "docker.io/**", "docker.io/alpine": "docker.io/library/alpine", "docker.io": "", "hq.example": "", "apps/": "", "local/app": "",
	} {
		if got, err := set.ResolvePattern(pattern); got != want || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v", pattern, got, err)
		}
	}
	all, err := compileSync(admin.Sync{Repo: "**"})
	if err != nil {
		t.Fatal(err)
	}
	for repo, want := range map[string]bool{"app": true, "apps/till": true, "docker.io/library/alpine": false, "local/app": false} {
		if all.CoversRepo(set, repo) != want {
			t.Errorf("** covers %s: %t", repo, !want)
		}
	}
}

func TestSyncIsDueAfterWrongClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		for _, row := range []struct {
			name  string
			ended time.Time
			isDue bool
		}{
			{"just now", now, false},
			{"on a node whose clock is seconds ahead", now.Add(30 * time.Second), false},
			{"a day ahead", now.Add(24 * time.Hour), true},
			{"ten years ahead", now.AddDate(10, 0, 0), true},
			{"in 1970", time.Unix(60, 0), true},
		} {
			for _, wasAborted := range []bool{false, true} {
				var p Plan
				p.Every, p.last.Ended, p.last.Early = time.Hour, row.ended, wasAborted
				if p.isDue() != row.isDue {
					t.Errorf("last run %s, aborted %v: next run at %v", row.name, wasAborted, p.nextRunTime())
				}
			}
		}
	})
}

func TestCoveringSync(t *testing.T) {
	t.Parallel()
	const repo = "docker.io/library/app"
	for _, row := range []struct {
		sync          admin.Sync
		tag, platform string // of the pin
		isCovered     bool
	}{
		{admin.Sync{}, "", "", true},
		{admin.Sync{}, "v*", "linux/arm64", true},
		{admin.Sync{Platforms: []string{"linux/amd64", "linux/arm"}}, "", "linux/arm/v7", true},
		{admin.Sync{Platforms: []string{"linux/amd64"}}, "", "linux/arm64", false},
		{admin.Sync{Platforms: []string{"linux/amd64"}}, "", "", false},
		{admin.Sync{Platforms: []string{"linux/arm/v7"}}, "", "linux/arm", false},
		{admin.Sync{Tags: []string{"v*"}}, "v1.*", "", true},
		{admin.Sync{Tags: []string{"v1.*"}}, "v*", "", false},
		{admin.Sync{Tags: []string{"v*"}}, "", "", false},
		{admin.Sync{ExcludeTags: []string{"*-rc*"}}, "v*", "", false},
		{admin.Sync{Semver: "1.x"}, "v*", "", false},
		{admin.Sync{Newest: 3}, "v*", "", false},
	} {
		row.sync.Repo = repo
		platforms, err := admin.Pin{Platform: row.platform}.Platforms()
		if err != nil {
			t.Fatal(err)
		}
		st := newTestStore(newMemorySettings())
		mustAdd(t, st, row.sync)
		if _, found := st.FindCovering(repo, row.tag, platforms); found != row.isCovered {
			t.Errorf("%+v: found is %v", row, found)
		}
	}
}

func TestSyncCoversRepoPattern(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		sync, pin string
		isCovered bool
	}{
		{"r.example/**", "r.example/**", true},
		{"r.example/**", "r.example/team/*", true},
		{"r.example/team/*", "r.example/team/app-*", true},
		{"r.example/team/*", "r.example/team/**", false},
		{"r.example/team/app-*", "r.example/team/*", false},
		{"r.example/team/app", "r.example/team/*", false},
	} {
		plan, err := compileSync(admin.Sync{Repo: row.sync})
		if err != nil || plan.coversRepoPattern(upstreams.Set{}, row.pin) != row.isCovered {
			t.Errorf("%+v: %v", row, err)
		}
	}
}
