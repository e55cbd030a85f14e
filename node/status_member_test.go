package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestStatusOfMembers: the status at one node has what the others say of themselves, and
// nothing made up of one that does not answer.
func TestStatusOfMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		soon := time.Now().Add(13 * 24 * time.Hour)
		cert, key := writePairUntil(t, t.TempDir(), 1, soon)
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.Version = "v-" + cfg.Name
			if cfg.Name == "n1" {
				cfg.TLSCert, cfg.TLSKey = cert, key
			}
		})
		c.noted(0, "n1: the certificate of the public port expires at", true)
		c.nodes[2].crash()
		c.await("one without an answer", func() error {
			for _, m := range c.nodes[0].Status(t.Context()).Members {
				switch {
				case m.Name == "n2":
					if m.Version != "" || m.Level != 0 || m.Disk.Total != 0 {
						return fmt.Errorf("%+v", m)
					}
				case m.Version != "v-"+m.Name || m.Level == 0 || m.Disk.Free == 0 || m.CertificateExpires.IsZero() != (m.Name == "n0"):
					return fmt.Errorf("%+v", m)
				}
			}
			return nil
		})
	})
}

// TestStatusCountsAgain: copies that were made since the last check are not missing in the
// status, as they are not for "where".
func TestStatusCountsAgain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2, func(cfg *Config) { cfg.Replicas = 2 })
		img := newImage(20 << 10)
		c.push(0, "app", "v1", img)
		d := img.layer()
		// The first owner counts a blob for the mesh. The other one makes its own copy.
		first, other := c.nodes[0], c.nodes[1]
		if c.nodes[0].members.Ring().Owners(d)[0].ID == other.id() {
			first, other = other, first
		}
		short := func(want int64) func() error {
			return func() error {
				if s := c.nodes[0].Status(t.Context()).Copies; s.Short != want || !s.Recent {
					return fmt.Errorf("%+v", s)
				}
				return nil
			}
		}
		c.await("a missing copy in the status", func() error {
			if _, err := other.disk.Remove(d, time.Now().Add(time.Hour)); err != nil {
				return err
			}
			first.expireAndReconcile(t.Context())
			return short(1)()
		})
		if err := other.disk.Put(t.Context(), d, int64(len(img.blobs[d])), bytes.NewReader(img.blobs[d])); err != nil {
			t.Fatal(err)
		}
		c.await("no missing copy, without another check", short(0))
	})
}

// TestPinStatusSaysWhy: the node that cannot copy a pinned blob says why, at any node, and no
// longer once it has it.
func TestPinStatusSaysWhy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newSites(t)
		img := newImage(40 << 10)
		c.push(0, "app", "v1", img)
		c.pin(0, admin.Pin{Zone: "b", Repo: "app"})
		c.await("the image at its keepers", c.kept([]image{img}, nil))
		d := img.layer()
		at := c.holders(d, []int{2, 3})[0]
		c.await("nobody has a copy", func() error {
			for _, n := range c.nodes {
				if _, err := n.disk.Remove(d, time.Now().Add(time.Hour)); err != nil {
					return err
				}
			}
			if left := c.holders(d, c.others()); left != nil {
				return fmt.Errorf("held by %v", left)
			}
			return nil
		})
		c.await("the reason", func() error {
			if c.nodes[at].blobs.Keep(t.Context(), "", []digest.Digest{d}) == nil {
				return errors.New("there is a copy")
			}
			why := c.pinStatus(1).Why
			if !strings.HasPrefix(why, c.nodes[at].cfg.Name+" could not copy blobs: ") {
				return errors.New(why)
			}
			if z := c.where(1, "app", "v1").Zones[1]; z.Why != why {
				return fmt.Errorf("the pin says %q, and the image %q", why, z.Why)
			}
			var s admin.PinsStatus
			if err := json.Unmarshal(c.operate(1, http.StatusOK, http.MethodGet, "pins/status").body, &s); err != nil {
				return err
			}
			if len(s.Failures) != 1 || s.Failures[0].Node != c.nodes[at].cfg.Name || s.Failures[0].Repo != "app" {
				return fmt.Errorf("%+v", s.Failures)
			}
			return nil
		})
		if err := c.nodes[0].disk.Put(t.Context(), d, int64(len(img.blobs[d])), bytes.NewReader(img.blobs[d])); err != nil {
			t.Fatal(err)
		}
		c.heal("it is fetched again", c.others(), c.kept([]image{img}, nil))
		if f := c.nodes[at].blobs.Failures(); len(f) != 0 {
			t.Errorf("still failing: %+v", f)
		}
	})
}

// TestPinStatusCountsDown: bytes that arrived of a blob are not missing any more, and the
// time left follows the rate at which they come.
func TestPinStatusCountsDown(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		c := newSites(t, func(cfg *Config) { cfg.ZoneRate = "512KiB" })
		img := newImage(2 << 20)
		c.push(0, "app", "v1", img)
		c.pin(0, admin.Pin{Zone: "b", Repo: "app"})
		c.await("half of it arrived", func() error {
			s := c.pinStatus(1)
			if s.Holds {
				t.Fatal("it was complete before half of it was seen")
			}
			if s.MissingBytes == 0 || s.MissingBytes > 3<<19 || s.TimeToGo == 0 || s.TimeToGo > 4*time.Second {
				return fmt.Errorf("%+v", s)
			}
			return nil
		})
	})
}

func TestLastUp(t *testing.T) {
	var l lastUpTimes
	start := time.Unix(1e9, 0)
	l.update([]string{"a", "b", "c"}, []string{"a", "b"}, start)
	l.update([]string{"a", "b", "c"}, []string{"a"}, start.Add(time.Minute))
	for id, want := range map[string]time.Time{"a": start.Add(time.Minute), "b": start, "c": {}} {
		if got := l.get(id); !got.Equal(want) {
			t.Errorf("%s was up at %v, want %v", id, got, want)
		}
	}
	l.update([]string{"a"}, nil, start.Add(time.Hour))
	if got := l.get("b"); !got.IsZero() {
		t.Errorf("a removed member is remembered: %v", got)
	}
}
