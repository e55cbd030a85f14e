// Package window keeps a node from running beside a version that it does not support. A version runs beside the
// previous minor version only.
//
// The check comes before the node opens its metadata or announces its level, so a refused node can go back.
package window

import (
	"github.com/Masterminds/semver/v3"

	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/gossip"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/address"
	"github.com/flotilla-registry/flotilla/node/internal/split"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
)

// PreviousVersion is the oldest version beside which this one runs.
const PreviousVersion = "0.10.0"

// IsOutdated reports whether a version such as v0.9.0-dev is older than PreviousVersion. One that cannot be read is not.
func IsOutdated(version string) bool {
	parsed, err := semver.NewVersion(version)

	// The suffix makes the limit sort before the development builds of that version.
	return err == nil && parsed.LessThan(semver.MustParse(PreviousVersion+"-0"))
}

// SelfReportPath is the peer route with which a member describes itself to other members.
const SelfReportPath = "/node/about"

// maxAskedPeers limits the requests of a start in a large mesh.
const maxAskedPeers = 16

// Caller sends a request to the node at addr.
type Caller interface {
	Call(ctx context.Context, addr string, req peer.Request, out any) error
}

// Checker asks other nodes for their versions.
type Checker struct {
	// Guest has entered no mesh, so that its requests fence no node. Member presents this node's mesh and epoch.
	Guest, Member Caller
	MinLevel      uint32 // the lowest feature level beside which this node runs
}

// hello is the part of the response of stray.HelloPath that the check needs.
type hello struct {
	Cluster string         `json:"cluster"`
	Epoch   metadata.Epoch `json:"epoch"`
	Version string         `json:"version"` // PreviousVersion omits it
}

// finding is what a running member has shown.
type finding struct {
	isUpgraded bool  // it runs this version or a later one
	refusal    error // nil if it is within the window
}

// CheckMembers returns an error if one of the peers is a running member of mesh, and is outside the window. Silence
// proves nothing, so a node starts while the others are stopped.
//
// It returns nil once another member runs this version, because one old machine must not keep an upgraded mesh down.
func (c Checker) CheckMembers(ctx context.Context, mesh metadata.Cluster, peers []gossip.Peer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	asked := slices.DeleteFunc(slices.Clone(peers), func(p gossip.Peer) bool { return p.Cluster != mesh.ID })
	slices.SortStableFunc(asked, func(a, b gossip.Peer) int { return cmp.Compare(a.Level, b.Level) })
	asked = asked[:min(len(asked), maxAskedPeers)]

	answers, _ := peer.Gather(ctx, asked, nil, 0, func(ctx context.Context, p gossip.Peer) (finding, error) {
		found, err := c.examineMember(ctx, mesh, p, address.ResolvePeerAddr(peers, p.Addr))
		if found.isUpgraded {
			cancel() // so a silent member does not delay an ordinary restart
		}
		return found, err
	})

	var refusal error
	for _, a := range answers {
		if a.Value.isUpgraded {
			return nil
		}
		refusal = cmp.Or(refusal, a.Value.refusal)
	}
	return refusal
}

func (c Checker) examineMember(ctx context.Context, mesh metadata.Cluster, p gossip.Peer, addr string) (finding, error) {
	var theirs hello
	if err := c.Guest.Call(ctx, addr, newRequest(p, stray.HelloPath), &theirs); err != nil {
		return finding{}, err
	}
	if theirs.Cluster != mesh.ID || theirs.Epoch != mesh.Epoch {
		return finding{}, errors.New("the node is not in this mesh")
	}
	if theirs.Version != "" {
		return finding{isUpgraded: true}, nil
	}
	if err := c.checkVersion(ctx, p, addr); err != nil {
		return finding{refusal: err}, nil
	}

	// The level in p is from this node's last run.
	var report struct {
		Level uint32 `json:"level"`
	}
	if err := c.Member.Call(ctx, addr, newRequest(p, SelfReportPath), &report); err != nil {
		return finding{}, err
	}
	return finding{refusal: c.checkLevel(p.Name, report.Level)}, nil
}

// CheckSeed returns an error if p, which a new node is about to ask for admission, is outside the window. p must come
// from gossip, so that its level is current.
func (c Checker) CheckSeed(ctx context.Context, p gossip.Peer) error {
	addr := address.ResolvePeerAddr([]gossip.Peer{p}, p.Addr)
	return cmp.Or(c.checkVersion(ctx, p, addr), c.checkLevel(p.Name, p.Level))
}

// checkVersion returns an error if p proves to be older than PreviousVersion. No version up to that one tells a guest
// its number, but that one has opened split.Path to guests. It refuses a GET there with 405, and the others with 403.
func (c Checker) checkVersion(ctx context.Context, p gossip.Peer, addr string) error {
	err := c.Guest.Call(ctx, addr, newRequest(p, split.Path), nil)
	if peer.StatusCode(err) != http.StatusForbidden {
		return nil
	}
	return fmt.Errorf("%s runs a version before %s, which cannot run beside this one: "+
		"upgrade to %[2]s first, or stop all nodes before you start this version", p.Name, PreviousVersion)
}

func (c Checker) checkLevel(name string, level uint32) error {
	if level >= c.MinLevel {
		return nil
	}
	return fmt.Errorf("%s holds feature level %d, and this version needs %d: finish the upgrade to %s first "+
		"by restarting its nodes without --feature-level, or stop all nodes before you start this version",
		name, level, c.MinLevel, PreviousVersion)
}

func newRequest(to gossip.Peer, path string) peer.Request {
	return peer.Request{Method: http.MethodGet, Node: to.ID, Path: path, Join: true}
}
