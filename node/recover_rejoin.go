package node

import (
	"errors"
	"fmt"
	"log/slog"
	"os"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/lost"
)

// Rejoining holds the options of Rejoin.
type Rejoining struct {
	Data       string // data directory of a node that is stopped, or waits with newer changes
	Yes        bool   // false is a dry run
	AcceptLoss bool   // the node may have changes that the recovered mesh lacks
	Log        *slog.Logger
}

// Rejoined describes what Rejoin did, or would do in a dry run.
type Rejoined struct {
	Mesh  string
	Epoch metadata.Epoch   // the one that the node gives up
	Lost  metadata.Changes // those that the recovered mesh lacks
	Aside string           // directory of the metadata that was set aside

	// Report lists all changes of Lost.
	Report LostReport

	IsRunning bool // the node has been waiting, and needs no start
}

type (
	// LostChange is a change that the recovered mesh lacks.
	LostChange = lost.Change
	// LostReport lists such changes, and names the files that keep them.
	LostReport = datadir.LostReport
)

// ErrLossNotAccepted is the error of Rejoin for a node that may have newer changes.
var ErrLossNotAccepted = errors.New("this node may have changes that the recovered mesh lacks: repeat them there, and add --accept-loss")

// Rejoin sets the metadata of a stopped node aside, so that its next start joins the mesh that was recovered without it.
// The node keeps its blobs, and finds the mesh through the nodes that it knew. Rejoin is safe to repeat.
// It also ends the wait of a running node that has newer changes.
func Rejoin(r Rejoining) (Rejoined, error) {
	if r.Log == nil {
		r.Log = slog.New(slog.DiscardHandler)
	}
	if _, err := os.Stat(r.Data); err != nil {
		return Rejoined{}, fmt.Errorf("data folder: %w", err)
	}
	if !datadir.IsUsed(r.Data) {
		return Rejoined{}, fmt.Errorf("no node has run in %s: name its data directory with --data", r.Data)
	}
	f, err := datadir.Open(r.Data)
	if errors.Is(err, datadir.ErrInUse) {
		if waiting, isWaiting := datadir.FindWaitingNode(r.Data); isWaiting {
			out, err := r.carryOut(waiting.PlanRejoin(), func() (string, error) { return waiting.AcceptLoss(r.Log) })
			out.IsRunning = true
			return out, err
		}
	}
	if err != nil {
		return Rejoined{}, err
	}
	defer f.Close()

	plan, err := f.PlanRejoin(r.Log)
	if err != nil {
		return Rejoined{}, err
	}
	return r.carryOut(plan, func() (string, error) { return f.Rejoin(plan, r.Log) })
}

// carryOut calls rejoin if the options approve plan.
func (r Rejoining) carryOut(plan datadir.RejoinPlan, rejoin func() (aside string, err error)) (out Rejoined, err error) {
	out = Rejoined{Mesh: plan.Cluster.ID, Epoch: plan.Cluster.Epoch, Lost: plan.Lost, Report: plan.ReportLost()}
	if !out.Lost.IsEmpty() && !r.AcceptLoss {
		return out, ErrLossNotAccepted
	}
	if !r.Yes {
		return out, nil
	}

	out.Aside, err = rejoin()

	// The backup may have failed.
	out.Report = plan.ReportLost()
	return out, err
}
