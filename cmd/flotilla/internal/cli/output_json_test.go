package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestStandardFields(t *testing.T) {
	hour := time.Hour
	for want, value := range map[string]any{
		`{"pins":[{"zone":"a","repo":"app","repository":"app"}]}`: admin.PinList{Pins: []admin.Pin{{Zone: "a", Repo: "app"}}},
		`{"pins":null}`: &admin.PinList{},
		`{"name":"","kind":"","admin":false,"made":"2026-01-02T00:00:00Z","created":"2026-01-02T00:00:00Z"}`:                     admin.Account{Made: time.Date(2026, 1, 2, 0, 0, 0, 0, time.UTC)},
		`{"id":"","epoch":"","replicas":3,"allowSparse":false,"untaggedAfter":1500000000,"copies":3,"untaggedAfterSeconds":1.5}`: admin.ClusterStatus{Replicas: 3, UntaggedAfter: 1500 * time.Millisecond},
		`{"every":3600000000000,"everySeconds":3600}`:                                                                            admin.SiteEdit{Every: &hour},
		`{"made":"a","repo":"\u009b"}`: map[string]string{"made": "a", "repo": "\u009b"},
		`[{},{}]`:                      []struct{}{{}, {}},
	} {
		var out strings.Builder
		if err := PrintJSON(&out, value); err != nil || out.String() != want+"\n" {
			t.Errorf("error %v\n got %swant %s", err, &out, want)
		}
	}
}
