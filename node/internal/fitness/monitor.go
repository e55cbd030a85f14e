package fitness

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// interval is the time between two samples, and between two questions to the neighbours.
	interval = 500 * time.Millisecond
	// answerTTL is how long an answer counts. A node that has lost its last better neighbour returns after this time.
	answerTTL = 2 * time.Second
	// sampleTimeout is how long Config.FindFault may take before that is a fault itself.
	sampleTimeout = 5 * time.Second
	// fanout is how many neighbours are asked in each interval.
	fanout = 3
)

// Config holds the dependencies of a Monitor. All fields are required.
type Config struct {
	ID string // this node's UUID
	// FindFault returns the node's worst condition now. It may block, as on a disk that hangs.
	FindFault func() Fault
	// ListNeighbours returns the IDs of the other members of this zone that are up.
	ListNeighbours func() []string
	// Send passes a datagram to the Receive of another node. It may be lost.
	Send func(id string, datagram []byte)
	Log  *slog.Logger
}

// Monitor knows whether this node should yield its clients to another. It is safe for concurrent use.
type Monitor struct {
	cfg Config

	mu            sync.Mutex
	series        series
	isReady       bool
	samplingSince time.Time         // zero between samples
	answers       map[string]answer // by the ID of the neighbour
	wasYielding   bool              // at the last comparison
}

type answer struct {
	grade      Grade
	receivedAt time.Time
}

// message is the wire form of a question or an answer.
type message struct {
	From       string `json:"from"`
	Grade      *Grade `json:"fitness"`
	IsQuestion bool   `json:"question,omitempty"`
}

// New returns a Monitor whose node counts as unready until the first sample.
func New(cfg Config) *Monitor { return &Monitor{cfg: cfg, answers: map[string]answer{}} }

// Run samples the node and compares it with its neighbours, until ctx ends. A sample may block, so sampling has its own goroutine.
func (m *Monitor) Run(ctx context.Context) {
	var loops sync.WaitGroup
	for _, step := range []func(){m.takeSample, m.compareWithNeighbours} {
		loops.Go(func() {
			for ctx.Err() == nil {
				step()
				backoff.Sleep(ctx, interval)
			}
		})
	}
	loops.Wait()
}

func (m *Monitor) takeSample() {
	m.mu.Lock()
	m.samplingSince = time.Now()
	m.mu.Unlock()
	fault := m.cfg.FindFault()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.samplingSince = time.Time{}
	m.isReady = fault.Grade < Unready
	if m.isReady { // a start is no fault, and must not keep clients away after it has ended
		m.series.add(fault)
	}
}

// compareWithNeighbours asks for their grades if this node has a fault, and logs when it begins or ends to yield.
func (m *Monitor) compareWithNeighbours() {
	m.mu.Lock()
	if !m.samplingSince.IsZero() && time.Since(m.samplingSince) > sampleTimeout {
		m.series.add(Fault{Unusable, "this node's own checks hang"})
	}
	maps.DeleteFunc(m.answers, func(_ string, a answer) bool { return time.Since(a.receivedAt) > answerTTL })
	fault := m.series.sustained
	better := m.findBetterNeighbourLocked()
	wasYielding := m.wasYielding
	m.wasYielding = better != ""
	m.mu.Unlock()

	if fault.Grade != Fit {
		m.askNeighbours(better)
	}
	switch {
	case better != "" && !wasYielding:
		m.cfg.Log.Warn("load balancers should prefer another node: /readyz?preferred answers 503", "reason", fault.Reason)
	case better == "" && wasYielding:
		m.cfg.Log.Info("load balancers may use this node again")
	}
}

// askNeighbours asks random neighbours, and the one on which this node relies, unless that is "".
func (m *Monitor) askNeighbours(better string) {
	if better != "" {
		m.sendGrade(better, true)
	}
	neighbours := m.cfg.ListNeighbours()
	for _, i := range rand.Perm(len(neighbours))[:min(fanout, len(neighbours))] {
		if neighbours[i] != better {
			m.sendGrade(neighbours[i], true)
		}
	}
}

func (m *Monitor) sendGrade(to string, isQuestion bool) {
	grade := Unready
	m.mu.Lock()
	if m.isReady {
		grade = m.series.findWorstGrade()
	}
	m.mu.Unlock()
	datagram, _ := json.Marshal(message{From: m.cfg.ID, Grade: &grade, IsQuestion: isQuestion}) // these types cannot fail
	m.cfg.Send(to, datagram)
}

// Receive handles a datagram of another node. It does not block.
func (m *Monitor) Receive(datagram []byte) {
	var received message
	if json.Unmarshal(datagram, &received) != nil || received.Grade == nil {
		return
	}
	if received.IsQuestion {
		m.sendGrade(received.From, false)
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.answers[received.From] = answer{grade: *received.Grade, receivedAt: time.Now()}
}

// findBetterNeighbourLocked returns the ID of a node that serves better than this one, or "".
func (m *Monitor) findBetterNeighbourLocked() string {
	for id, a := range m.answers {
		if a.grade < m.series.sustained.Grade && time.Since(a.receivedAt) <= answerTTL {
			return id
		}
	}
	return ""
}

// Check returns the reason of this node's sustained fault, or "", and whether another node serves better.
func (m *Monitor) Check() (fault string, isYielding bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.series.sustained.Reason, m.findBetterNeighbourLocked() != ""
}

// IsYielding reports whether load balancers should prefer another node.
func (m *Monitor) IsYielding() bool {
	_, isYielding := m.Check()
	return isYielding
}
