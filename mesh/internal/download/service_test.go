package download

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
	"github.com/flotilla-registry/flotilla/mesh/internal/peerstest"
)

// newLoneService returns the member "here" of zone a, which can reach neither a disk nor another node.
func newLoneService(t *testing.T, members peerstest.Members) *Service {
	return newTestService(t, members, nil)
}

// newTestService returns the member "here", without a disk. Its requests go to others.
func newTestService(t *testing.T, members peerstest.Members, others peerstest.Handler) *Service {
	self, client := peerstest.NewNode(t, "here", members, others)
	links := link.New(link.Config{Self: self, Peers: client})
	return New(Config{
		Self: self, Peers: client, Links: links, SilentZones: link.NewSilentZones(self, client), Bucket: &fakeBucket{},
		Deltas: deltas.Config{
			Self: self, Peers: client, Links: links, Store: noJournals{}, Index: noRelatives{},
			Scratch: func(context.Context, io.Reader, int64) (deltas.Scratch, error) { return nil, io.EOF },
		},
	})
}

// noJournals is a disk that has saved no part of a delta.
type noJournals struct{ deltas.Store }

func (noJournals) Journal(digest.Digest) (deltas.Journal, error) { return nil, errors.ErrUnsupported }

func (noJournals) Walk(context.Context, digest.Digest, func(digest.Digest, int64, time.Time) bool) error {
	return nil
}

// steadyBody is a link.Body that fills each Read after a delay.
type steadyBody struct {
	left  int
	delay time.Duration
}

func (s *steadyBody) Read(p []byte) (int, error) {
	if s.left == 0 {
		return 0, io.EOF
	}
	time.Sleep(s.delay)
	n := min(len(p), s.left)
	s.left -= n
	return n, nil
}

func (*steadyBody) Close() error { return nil }

func (*steadyBody) LinkState() (crosses, held bool) { return false, false }

func TestTransferReportsBytesAndRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := newLoneService(t, peerstest.TwoZones())
		dl := newBackgroundDownload(svc)
		dl.size = 10_000
		body := dl.trackSource(&steadyBody{left: 10_000}, "near")
		defer body.Close()
		for range 5 {
			if _, err := io.ReadFull(body, make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if list := svc.Transfers(); len(list) != 1 || list[0].Rate != 1000 || list[0].Received != 5000 {
			t.Errorf("transfers %+v", list)
		}
	})
}
