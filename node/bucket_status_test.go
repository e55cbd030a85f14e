package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func (c *cluster) awaitBucketMetric(i int, name string, want int64) {
	c.t.Helper()
	c.await(name, func() error {
		text := string(c.do(i, http.StatusOK, http.MethodGet, "/metrics", nil).body)
		if got := metricAt(text, "flotilla_bucket_"+name); got != float64(want) {
			return fmt.Errorf("got %v, want %d", got, want)
		}
		return nil
	})
}

func TestStatusFollowsSaves(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 1)
		const size = 100 << 10
		img := newImage(size)
		c.push(0, "app", "v1", img)
		c.awaitWarningCode(0, health.BucketSaves, "no save")
		c.awaitBucketMetric(0, "up", 1)
		unsaved := c.nodes[0].Status(t.Context()).Bucket.UnsavedBytes
		c.awaitBucketMetric(0, "unsaved_bytes", unsaved)

		trail := string(c.operate(0, http.StatusOK, http.MethodGet, "audit").body)
		c.moveToBucket(b, img)
		if after := string(c.operate(0, http.StatusOK, http.MethodGet, "audit").body); after != trail {
			t.Errorf("the steps of a save are in the audit trail: %s", after)
		}
		c.awaitBucketMetric(0, "only_bytes", unsaved)
		s := c.nodes[0].Status(t.Context())
		if s.Health != "ok" || len(s.Bucket.Problems) > 0 || s.Bucket.OnlyBytes < size || s.Bucket.UnsavedBytes != 0 {
			t.Errorf("after a save: %s, %+v", s.Health, s.Bucket)
		}
		c.noted(0, "no save", false)
		c.awaitBucketMetric(0, "last_save_timestamp_seconds", s.Bucket.SavedAt.Unix())
		c.do(0, http.StatusOK, http.MethodGet, "/v2/app/blobs/"+img.layer().String(), nil)
		c.awaitBucketMetric(0, "read_bytes_total", size)
		c.awaitBucketMetric(0, `requests_total{kind="read"}`, 1)
		for _, path := range []string{"/", "/space"} {
			if !strings.Contains(c.readPage(http.StatusOK, path), "would be lost with the bucket") {
				t.Errorf("%s lacks the bucket", path)
			}
		}
		if list, err := c.webhookClient(0).Space(t.Context(), ""); err != nil || list.Bucket == nil {
			t.Errorf("space: %+v, %v", list, err)
		}
	})
}

func TestOutageIsBlamedOnTheBucket(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, b := newBucketCluster(t, 3)
		c.awaitVoters(3)
		img := newImage(100 << 10)
		c.push(0, "app", "v1", img)
		c.moveToBucket(b, img)
		lead := c.leader(c.others()...)
		term := c.nodes[lead].catalog.Status().Term
		c.setBucketDown(b, true, img.layer())
		for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(2 * time.Second) {
			c.do(lead, http.StatusServiceUnavailable, http.MethodGet, "/v2/app/blobs/"+img.layer().String(), nil)
			c.do(lead, http.StatusOK, http.MethodGet, "/readyz", nil)
			c.do(lead, http.StatusOK, http.MethodGet, "/readyz?preferred", nil)
		}
		c.awaitBucketMetric(1, "up", 0)
		c.awaitWarningCode(0, health.BlobsUnavailable, "until the bucket")
		s := c.nodes[0].Status(t.Context())
		if !s.IsMeshProblem || !strings.Contains(s.Health, "the bucket fails at n0, n1, n2") || s.Term != term {
			t.Errorf("%q in term %d, after term %d", s.Health, s.Term, term)
		}
		misleads := func(w admin.Warning) bool {
			return strings.Contains(w.Message+w.Remedy, "are down") || strings.Contains(w.Remedy, "delete")
		}
		if slices.ContainsFunc(s.Warnings, misleads) {
			t.Errorf("%+v", s.Warnings)
		}
		for _, isAuditor := range []bool{false, true} {
			text, _ := json.Marshal(c.nodes[0].statusForClient(t.Context(), isAuditor))
			if strings.Contains(string(text), testBucketURL) != isAuditor {
				t.Errorf("auditor %v: %s", isAuditor, text)
			}
		}
		if strings.Contains(c.readPage(http.StatusOK, "/"), testBucketURL) {
			t.Error("the overview, which every account sees, names the bucket")
		}
		c.setBucketDown(b, false, img.layer())
		c.awaitBucketMetric(1, "up", 1)
		c.noted(0, "the bucket", false)
	})
}
