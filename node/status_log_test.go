package node

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// TestRequestIDCrossesNodes: one client request has one name in the logs of
// all nodes that it touches.
func TestRequestIDCrossesNodes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var log logRecord
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.Log = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", cfg.Name)
		})
		follower := c.others(c.leader(0, 1, 2))[0]
		img := newImage(1000)
		c.push(follower, "app", "v1", img)
		const id = "follow-me"
		c.do(follower, http.StatusCreated, http.MethodPut, "/v2/app/manifests/v2", img.manifest,
			"X-Request-Id", id, "Content-Type", "application/vnd.oci.image.manifest.v1+json")
		here, there := c.cfgs[follower].Name, c.cfgs[c.leader(0, 1, 2)].Name
		if got := log.with("msg=request", "request="+id, "node="+here, "status=201"); len(got) != 1 {
			t.Errorf("the node asked has %d lines for the request, want 1: %q", len(got), got)
		}
		if got := log.with("level=DEBUG", `msg="peer request"`, "request="+id, "node="+there, "path=/metadata/propose"); len(got) != 1 {
			t.Errorf("the leader has %d lines for the request, want 1: %q", len(got), got)
		}
		if got := log.with("level=INFO", "peer request"); len(got) > 0 {
			t.Errorf("requests between nodes are told at the level that people read: %q", got)
		}
	})
}

// TestLogNamesMembers: lines name a member as people do, also in errors and under a prefix;
// what is no member, and the attribute for the UUID itself, stay.
func TestLogNamesMembers(t *testing.T) {
	t.Parallel()
	var log logRecord
	n := &Node{}
	l := slog.New(memberNameHandler{slog.NewTextHandler(&log, nil), &n.logNames}).With("part", "mesh")
	known, strange := trust.NewID(), trust.NewID()
	l.Info("early", "member", known)
	n.setLogNames([]metadata.Member{{ID: known, Name: "shop-5"}})
	l.Info("late", "member", known, "id", known, "other", strange, "error", fmt.Errorf("Get https://%s/blobs and https://%s/x", known, strange))
	if got := log.with("early", "part=mesh", "member="+known); len(got) != 1 {
		t.Errorf("before names are known: %q", log.with(""))
	}
	if got := log.with("late", "part=mesh", "member=shop-5 id="+known, "other="+strange, "https://shop-5/blobs and https://"+strange); len(got) != 1 {
		t.Errorf("the log has %q", log.with(""))
	}
}

// TestVoterIsLoggedByName: package metadata knows members by their UUIDs only.
func TestVoterIsLoggedByName(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var log logRecord
		c := newCluster(t, 2, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)).With("node", cfg.Name) })
		c.await("a new voter by its name", func() error {
			if len(log.with("member=n1")) == 0 {
				return errors.New("there is no line")
			}
			return nil
		})
	})
}
