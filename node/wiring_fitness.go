package node

import (
	"context"
	"errors"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/node/internal/fitness"
)

const (
	// staleContactTimeout is the silence of the leader from which this node counts as stale. Raft's own timeout is random,
	// so after the loss of a leader, one follower would yield to another that has not noticed it yet.
	staleContactTimeout = 2 * time.Second
	// stuckContactTimeout is the silence of the leader from which the pushes of this node count as stuck.
	stuckContactTimeout = 15 * time.Second
	// stuckPushTimeout spares the pushes that are about to be refused with a reason.
	stuckPushTimeout = 5 * time.Second
)

func (n *Node) fitnessFeature() feature {
	var clock fitness.ClockWatch
	return feature{
		name:              "fitness",
		runsDuringUpgrade: true,
		jobs: []job{
			{name: "end stuck pushes", interval: 2 * time.Second, run: n.endStuckPushes},
			{name: "watch the clock", interval: 2 * time.Second, run: func(ctx context.Context) {
				isSkewed := time.Duration(n.clockAhead.Load()).Abs() >= maxClockSkew
				if n.catalog.Proven() && clock.ClaimComparison(isSkewed) {
					n.measureClockSkew(ctx)
				}
			}},
		},
		metrics: func(out scrape) {
			out.gauge("yielding", "1 while /readyz?preferred asks load balancers to use another node of the zone.", boolToFloat(n.fitness.IsYielding()))
		},
	}
}

func (n *Node) openFitness() *fitness.Monitor {
	m := fitness.New(fitness.Config{ID: n.id(), FindFault: n.findFault, ListNeighbours: n.listZoneNeighbours, Send: n.members.SendDatagram, Log: n.log})
	n.members.HandleDatagrams(m.Receive)
	return m
}

func (n *Node) listZoneNeighbours() (ids []string) {
	alive := n.members.Alive()
	for _, m := range n.catalog.Members() {
		if m.ID != n.id() && m.Zone == n.cfg.Zone && slices.Contains(alive, m.ID) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// findFault returns this node's worst condition. It asks other nodes only whether a save will relieve a full disk.
func (n *Node) findFault() fitness.Fault {
	now := time.Now()
	raft := n.catalog.Status()
	switch certificate := n.publicCertificate(); {
	case n.Ready() != nil || n.isStopping.Load():
		return fitness.Fault{Grade: fitness.Unready}
	case certificate != nil && (n.certs.Chain().HasExpired(now) || now.Before(certificate.NotBefore)):
		return fitness.Fault{Grade: fitness.Unusable, Reason: "this node's certificate is not valid now"}
	case time.Duration(n.clockAhead.Load()).Abs() > tokenLeeway && n.auth.HasAccounts():
		return fitness.Fault{Grade: fitness.Unusable, Reason: "this node's clock is wrong, so logins fail"}
	case isOutOfDescriptors():
		return fitness.Fault{Grade: fitness.Unusable, Reason: "this node has no file descriptor left"}
	case n.audit.IsBlocked():
		return fitness.Fault{Grade: fitness.Unusable, Reason: "this node's audit log holds up requests"}
	case n.catalog.CheckDisk() != nil:
		return fitness.Fault{Grade: fitness.Stale, Reason: "this node cannot write its metadata"}
	case raft.Leader == "" || raft.LastContact > staleContactTimeout:
		return fitness.Fault{Grade: fitness.Stale, Reason: "no leader is in contact with this node"}
	case n.links.IsCutOff():
		return fitness.Fault{Grade: fitness.Stale, Reason: "this node's links to the voters are broken"}
	case n.checkBlobDisk() != nil || !n.disk.CanCreateFiles():
		return fitness.Fault{Grade: fitness.NoPushes, Reason: "this node cannot store blobs"}
	case n.links.IsSlow():
		return fitness.Fault{Grade: fitness.Slow, Reason: "this node is much slower than the others"}
	case n.bucket.IsUnreachable():
		return fitness.Fault{Grade: fitness.NoBucket, Reason: "this node cannot read the bucket"}
	}
	return fitness.Fault{}
}

func isOutOfDescriptors() bool {
	f, err := os.Open(os.DevNull)
	if err == nil {
		_ = f.Close()
	}
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// endStuckPushes disconnects the clients whose pushes wait for a stalled disk or a lost leader, so that they retry at
// another node. If there is no better node, they keep waiting.
func (n *Node) endStuckPushes(context.Context) {
	if !n.fitness.IsYielding() {
		return
	}
	isStalled := n.disk.IsStalled() || n.catalog.CheckDisk() != nil || n.audit.IsBlocked()
	isCutOff := n.links.IsCutOff() || n.catalog.Status().LastContact > stuckContactTimeout
	if isStalled || isCutOff {
		n.pushes.DisconnectOlderThan(stuckPushTimeout)
	}
}

// releaseClientsWhileYielding wraps the handler of the public port. A balancer of TCP connections, such as a
// Kubernetes Service, moves a client to another node only when its connection ends.
func (n *Node) releaseClientsWhileYielding(next http.Handler) http.Handler {
	tracked := n.pushes.Track(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isRegistry := strings.HasPrefix(r.URL.Path, "/v2/")
		if isRegistry && n.fitness.IsYielding() {
			w.Header().Set("Connection", "close")
		}
		if isRegistry && r.Method != http.MethodGet && r.Method != http.MethodHead {
			tracked.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}
