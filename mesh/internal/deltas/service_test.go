package deltas

import (
	"testing"

	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// newTestService returns the Service of the member "here", whose requests go to others.
func newTestService(t *testing.T, members peerstest.Members, others peerstest.Handler, cfg Config) *Service {
	cfg.Self, cfg.Peers = peerstest.NewNode(t, "here", members, others)
	cfg.Links = link.New(link.Config{Self: cfg.Self, Peers: cfg.Peers})
	s := New(cfg)
	t.Cleanup(func() {
		cfg.Self.Tasks.Close()
		s.Close()
	})
	return s
}

// newLoneService returns a Service that can reach neither a disk nor another node.
func newLoneService(t *testing.T) *Service {
	return newTestService(t, peerstest.TwoZones(), nil, Config{})
}

// fakeDownload is a Download whose zero value is that of a waiting client.
type fakeDownload struct {
	isMetered, isInBackground bool
	retries                   []string // the nodes that may be asked again
	hasProgressed             bool
}

func (d *fakeDownload) CountsEveryByte() bool    { return d.isMetered }
func (d *fakeDownload) HasTimeToSpare() bool     { return d.isInBackground }
func (d *fakeDownload) CurrentCause() link.Cause { return link.CausePull }
func (d *fakeDownload) AllowRetry(node string)   { d.retries = append(d.retries, node) }
func (d *fakeDownload) NoteProgress()            { d.hasProgressed = true }
