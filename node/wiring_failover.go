package node

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/lost"
	"github.com/flotilla-registry/flotilla/node/internal/split"
	"github.com/flotilla-registry/flotilla/node/internal/stray"
	"github.com/flotilla-registry/flotilla/node/trust"
)

func (n *Node) failoverFeature() feature {
	timing := n.cfg.timing()
	f := feature{
		name:              "failover",
		runsDuringUpgrade: true,
		jobs: []job{
			{name: "fail over on command", interval: timing.failoverInterval, run: n.failover.CheckCommand},
			{name: "record removed nodes", interval: timing.rejoinInterval, run: n.split.RecordRemovedNodes},
			{name: "look for removed nodes", interval: timing.rejoinInterval, leaderOnly: true, run: n.split.SearchRemovedNodes},
		},
		warnings: []health.Source{health.FromStatus(health.RemovedNodes, n.warnOfRemovedNodes).CriticalIf(hasRemovedNodeAnswered)},
	}
	if n.cfg.Managed { // other nodes do not act on --recover, and only report their logs
		f.jobs = append(f.jobs, job{name: "recover on request", interval: timing.failoverInterval, run: n.failover.Check})
	}
	return f
}

// warnOfRemovedNodes also warns if their list cannot be read.
func (n *Node) warnOfRemovedNodes(s admin.Status) []string {
	if len(s.RemovedNodes) > 0 {
		return []string{s.DescribeRemovedNodes()}
	}
	if _, err := n.split.ListRemovedNodes(); err != nil {
		return []string{"it is unknown whether nodes that a failover has removed may still run: " + err.Error()}
	}
	return nil
}

func hasRemovedNodeAnswered(s admin.Status) bool {
	return slices.ContainsFunc(s.RemovedNodes, func(n admin.RemovedNode) bool { return n.HasOtherSecret })
}

func (n *Node) openFailover(records *failover.Records) *failover.Service {
	return failover.New(failover.Config{
		ID:      n.id(),
		Name:    n.cfg.Name,
		Zone:    n.cfg.Zone,
		Request: n.cfg.Recover,
		Records: records,
		Catalog: n.catalog,
		Peers:   n.members.Peers,
		Client:  n.joinClient,
		Restart: func() { n.fail(errRecoveryDue) },
		Clients: n.front,
		IsRunning: func(ctx context.Context, id string) bool {
			addr, _ := n.resolvePeerAddr(id)
			return n.prober.IsRunning(ctx, id, addr)
		},
		CheckWritable:   n.Writable,
		SaveBackup:      n.saveFailoverBackup,
		LoadOrigin:      n.dataDir.LoadOrigin,
		SettleDelay:     n.cfg.timing().failoverSettleDelay,
		IncompleteDelay: n.cfg.timing().failoverIncompleteDelay,
		Log:             n.log,
	})
}

func (n *Node) openSplit() *split.Service {
	return &split.Service{
		Name:     n.cfg.Name,
		Dir:      n.dataDir,
		Catalog:  lost.Catalog{Catalog: n.catalog},
		Caller:   n.prober,
		Settings: api.Settings(n.catalog),
		ProbeAddress: func(ctx context.Context, removed admin.RemovedNode) {
			n.probeMemberAddress(ctx, metadata.Member{ID: removed.ID, Name: removed.Name, Address: removed.Address})
		},
		Log: n.log,
	}
}

// saveFailoverBackup writes a backup of the metadata into the data directory, and returns its path.
func (n *Node) saveFailoverBackup(ctx context.Context) (string, error) {
	path, err := filepath.Abs(n.dataDir.Path(datadir.FailoverBackupFile))
	if err != nil {
		return "", err
	}

	file, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return "", err
	}
	return path, durable.WriteAndRename(file, path, func(w io.Writer) error {
		return n.archiver.BackupUnconfirmed(ctx, w, false, true, strings.NewReader(""))
	})
}

// newFenceSearchTimeout is how long a node that has just been fenced looks for the recovered mesh. It has just met one of
// its members, which may be restarting.
const newFenceSearchTimeout = 10 * time.Second

// compareIfFenced compares the log of a fenced node with that of the recovered mesh, before any component is open. If that
// fails, the node is treated as if it had newer changes.
func (n *Node) compareIfFenced(ctx context.Context) {
	state := n.dataDir.CurrentState()
	if state.Cluster == "" || !n.dataDir.IsFenced() {
		return
	}

	secrets, err := trust.ReadSecrets(n.cfg.SecretFile, false)
	prober := stray.Prober{Network: n.cfg.Network}
	if err == nil {
		prober.Trust, err = trust.New(secrets, state.ID, n.dataDir.Key)
	}
	if err == nil {
		fenced := split.Fenced{Name: n.cfg.Name, Dir: n.dataDir, Peers: readKnownPeers(n.cfg.Data), Caller: prober, Log: n.log}
		if n.cfg.isFenceNew {
			fenced.SearchTimeout = newFenceSearchTimeout
		}
		err = fenced.Compare(ctx)
	}
	if err != nil {
		n.log.Warn("cannot compare this node's changes with those of the recovered mesh", "reason", err)
	}
}
