package plan

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// MaxLayers is the most layers of an image with a queue. Their list must fit into one message between peers.
const MaxLayers = 512

// StalledInflow is the Report.Inflow of a node whose streams bring no bytes.
const StalledInflow = 1

// Layer is a blob of an image. Messages name it by its index among the image's distinct layers.
type Layer struct {
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size"`
	Head   string        `json:"-"` // the node that fetches the layer if the zone lacks it
}

// LayerSet has one bit for each index of a layer.
type LayerSet []byte

// Has reports whether the set contains the layer.
func (s LayerSet) Has(layer int) bool {
	return layer >= 0 && layer/8 < len(s) && s[layer/8]&(1<<(layer%8)) != 0
}

// Add puts the layer into the set.
func (s *LayerSet) Add(layer int) {
	for len(*s) <= layer/8 {
		*s = append(*s, 0)
	}
	(*s)[layer/8] |= 1 << (layer % 8)
}

// Remove takes the layer out of the set.
func (s LayerSet) Remove(layer int) {
	if s.Has(layer) {
		s[layer/8] &^= 1 << (layer % 8)
	}
}

// Report is the state of one node's pull. The node sends it when the pull begins, as often as its Plan says, and at the end.
type Report struct {
	Place   int64    `json:"place,omitempty"`   // of the last plan; 0 in the first report
	Layers  []Layer  `json:"layers,omitempty"`  // may be left out until Plan.NeedsLayers
	Held    LayerSet `json:"held,omitempty"`    // complete on the node's disk
	Relayed LayerSet `json:"relayed,omitempty"` // the node is downloading these layers for the queue, or expects to
	Overdue LayerSet `json:"overdue,omitempty"` // a client needs these layers now, and no source has begun them
	Streams []Stream `json:"streams,omitempty"`
	Inflow  int64    `json:"inflow,omitempty"` // bytes per second of all the node's downloads, at least StalledInflow; 0 if not measured
	IsDone  bool     `json:"done,omitempty"`

	Failure    Failure `json:"failure,omitzero"`
	TrialSpeed int64   `json:"trial,omitempty"` // result of Plan.Trial in bytes per second, at least 1
}

// Stream is the progress of a download that has a source.
type Stream struct {
	Layer  int   `json:"layer"`
	Offset int64 `json:"at"`
	Left   int64 `json:"left"`
}

// Failure names a source that has not served a layer.
type Failure struct {
	Node     string `json:"node"`
	Layer    int    `json:"layer"`
	Offset   int64  `json:"at"`               // the first byte that is missing
	IsSilent bool   `json:"silent,omitempty"` // the node does not answer at all
}

// Plan answers a Report. A plan without a Place has no news, and the node keeps its last one.
type Plan struct {
	Place       int64 `json:"place,omitempty"` // position in the queue
	NeedsLayers bool  `json:"needsLayers,omitempty"`
	// Revision changes when running downloads must switch to Sources. Otherwise only new downloads use them.
	Revision int64    `json:"revision,omitempty"`
	Sources  []Source `json:"sources,omitempty"`
	// InZone has the layers whose sources lead to a complete copy. For any other, the layer's zone head has the last word,
	// because it lets the layer cross a link once.
	InZone  LayerSet `json:"inZone,omitempty"`
	Ready   LayerSet `json:"ready,omitempty"`   // complete at their sources
	Overdue LayerSet `json:"overdue,omitempty"` // at this node or behind it; it starts those that it expects at once
	IsCrowd bool     `json:"crowd,omitempty"`   // another node is pulling too

	Delay   time.Duration `json:"delay,omitempty"`   // until the next report
	Fastest int64         `json:"fastest,omitempty"` // the highest recent inflow in the queue; 0 if this node is not compared
	// Trial names a node from which to read a sample beside the downloads, and report its speed.
	Trial string `json:"trial,omitempty"`
}

// Source is the node from which to read some layers.
type Source struct {
	Node   string   `json:"node"`
	Layers LayerSet `json:"layers"`
	Reason string   `json:"why,omitempty"` // the rule that has chosen the node, for the reader's log
}

// IsStarving reports whether a node with this inflow should report at every ReportInterval, because it may get a new source.
func (p Plan) IsStarving(inflow int64) bool { return inflow > 0 && slowFactor*inflow < p.Fastest }

// Binds reports whether only the planner may change the source of the layer.
func (p Plan) Binds(layer int) bool { return p.InZone.Has(layer) }

// FindSource returns the node from which to read the layer, or "" if the layer's zone head chooses it.
func (p Plan) FindSource(layer int) string { return p.findEntry(layer).Node }

// ExplainSource returns the Source.Reason of the layer.
func (p Plan) ExplainSource(layer int) string { return p.findEntry(layer).Reason }

func (p Plan) findEntry(layer int) Source {
	for _, s := range p.Sources {
		if s.Layers.Has(layer) {
			return s
		}
	}
	return Source{}
}

// AddSource makes node the source of the layer.
func (p *Plan) AddSource(node, reason string, layer int) {
	for i := range p.Sources {
		if p.Sources[i].Node == node && p.Sources[i].Reason == reason {
			p.Sources[i].Layers.Add(layer)
			return
		}
	}
	source := Source{Node: node, Reason: reason}
	source.Layers.Add(layer)
	p.Sources = append(p.Sources, source)
}
