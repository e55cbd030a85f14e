package web_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// retentionDay is the day of these tests' meshes, whose retention waits a 24th of it after a change.
const retentionDay = 24 * time.Minute

func newRetaining(t *testing.T) (*registry, browser) {
	r := newRegistry(t, func(cfg *node.Config) { cfg.Unused = retentionDay })
	return r, r.browser()
}

func TestRetentionListsUntaggedImages(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		b := r.browser()
		old := r.pushImage("", "app", "v1", "")
		current := r.pushImage("", "app", "v1", `,"annotations":{"a":"b"}`)
		b.get("/retention").want(200, "Untagged images are retained")

		r.operate(http.MethodPut, "gc/untagged?after=48h", nil)
		day := time.Now().Add(48 * time.Hour).UTC().Format(time.DateOnly)
		b.get("/retention").want(200, "deleted after 2d", "1 image will be deleted", old.String(), day).lacks(current.String())
		r.operate(http.MethodGet, "retention", nil).want(200, `"keepUntagged":"2d"`, old.String())
	})
}

func TestPagesFollowRetentionWhileItDeletes(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		r, b := newRetaining(t)
		for tag := range strings.FieldsSeq("b1 b2 b3 v1 v2 v3 v4 v5 v6 v7 v8") {
			r.pushImage("", "app", tag, "")
			time.Sleep(time.Second)
		}
		r.operate(http.MethodPut, "tags?repo=app&ref=b1&tag=kept", nil)
		r.apply(`{"retention": [{"repositories": ["app"], "tags": ["b*"], "newest": 2}]}`)

		b.get("/retention").want(200, "Nothing is deleted", `href="/images/app:b1"`)
		b.get("/images/app:b1").want(200, "will delete the tag b1.", "Retained because: tagged kept").lacks("tagged b1")
		b.get("/images/app:b2").want(200, "2nd newest", "Retained because: tagged b2").lacks("will delete")
		r.operate(http.MethodDelete, "tags?repo=app&ref=kept", nil)
		b.get("/images/app:b1").want(200, "will delete the tag b1.", "stays without a tag").lacks("Retained because")

		time.Sleep(retentionDay / 4)
		b.await("/retention", "No tag is eligible")
		b.get("/images/app:b1").want(404)
		b.get("/images/app").want(200, "Restore b1")
	})
}

func TestPagesShowThatTheGuardOfRetentionHolds(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		r, b := newRetaining(t)
		for i := range 13 {
			r.pushImage("", "app", fmt.Sprint("b", i), "")
			time.Sleep(time.Second)
		}
		r.operate(http.MethodPost, "pins", admin.Pin{Zone: "oslo", Repo: "app", Tag: "b*"})
		r.apply(`{"retention": [{"repositories": ["app"], "newest": 1}]}`)
		time.Sleep(retentionDay / 4)
		b.get("/retention").want(200, "Pins keep 12 tags")

		r.apply(`{"pins": []}`)
		time.Sleep(retentionDay / 4)
		b.await("/retention", "Nothing is deleted until you confirm", "retention confirm 12")
		b.get("/").want(200, "deletes nothing until")
		b.get("/images/app:b0").want(200, "will delete the tag b0.")

		r.operate(http.MethodPost, "retention/confirm", admin.RetentionConfirmation{Tags: 12})
		time.Sleep(retentionDay / 4)
		b.await("/retention", "No tag is eligible")
		b.get("/images/app").want(200, "Restore b0", "Restore b11").lacks("Restore b12")
	})
}

func TestCaptionsOfRetentionSayEachFactOnce(t *testing.T) {
	t.Parallel()
	rule := admin.RetentionRule{For: "1h", Ignore: []string{admin.IgnorePulls}}
	var rules web.Retention
	rules.Rules = []admin.RetentionRuleStatus{{Rule: rule}}
	renderView(t, rules).want(200, "all pushed in the last 1h")

	image := web.Image{Tag: "v1"}
	image.Details.Retention = &admin.ImageRetention{Reasons: []string{"pulled on 2027-01-05"}, LastPull: time.Date(2027, 1, 5, 9, 0, 0, 0, time.UTC)}
	renderView(t, image).want(200, "pulled on 2027-01-05").lacks("Last pulled")
	image.Details.Retention.Reasons = []string{"tagged v1"}
	renderView(t, image).want(200, "Last pulled on 2027-01-05")
}
