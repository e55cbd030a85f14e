package mirror

import (
	"encoding/json"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// oneSync is the metadata of a mesh with one sync of registry.example.
type oneSync struct {
	behind
	sync admin.Sync
}

func (c *oneSync) Settings(prefix string) ([]metadata.Setting, error) {
	switch prefix {
	case syncPrefix:
		value, err := json.Marshal(c.sync)
		return []metadata.Setting{{Key: prefix + syncKey(c.sync.Repo), Value: value}}, err
	case syncedPrefix:
		return nil, nil
	}
	return c.behind.Settings(prefix)
}

func TestCoveringSync(t *testing.T) {
	t.Parallel()
	const repo = "registry.example/app"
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
		m := New(Config{Catalog: &oneSync{behind{version: 1}, row.sync}})
		if _, found := m.CoveringSync(repo, row.tag, platforms); found != row.isCovered {
			t.Errorf("%+v: found is %v", row, found)
		}
		m.Close()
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
