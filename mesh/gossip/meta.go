package gossip

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strconv"
	"unicode"

	"github.com/hashicorp/memberlist"
)

// Meta is the metadata that a node announces through gossip. Other nodes use it for discovery, never
// as proof of identity.
type Meta struct {
	Name    string `json:"n"`           // human-readable node name
	Zone    string `json:"z"`           // site or datacenter
	Peer    string `json:"p"`           // host:port of its peer port
	Cluster string `json:"c,omitempty"` // UUID of its mesh; "" until it joins one
	Level   uint32 `json:"l,omitempty"` // highest feature level that it supports
	Machine string `json:"m,omitempty"` // a value that only this machine can derive; "" if the machine has no identity

	// ServesV2Token is always set. Without it, version 0.10.0 would send its clients to /token.
	ServesV2Token bool `json:"t,omitempty"`
}

// encode returns the wire form of m, after applying the same validation as receivers.
func (m Meta) encode() ([]byte, error) {
	b, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	if _, err := parseMeta(b); err != nil {
		return nil, err
	}
	return b, nil
}

// parseMeta decodes and validates a node's metadata. It ignores unknown fields, which newer releases
// may add.
func parseMeta(b []byte) (Meta, error) {
	if len(b) > memberlist.MetaMaxSize {
		return Meta{}, fmt.Errorf("name, zone and address take %d bytes together, of %d", len(b), memberlist.MetaMaxSize)
	}
	var m Meta
	if err := json.Unmarshal(b, &m); err != nil {
		return Meta{}, fmt.Errorf("not our metadata: %w", err)
	}
	if m.Name == "" {
		return Meta{}, errors.New("no name")
	}
	for _, s := range []string{m.Name, m.Zone, m.Cluster, m.Machine} {
		for _, r := range s {
			if !unicode.IsPrint(r) {
				return Meta{}, fmt.Errorf("unprintable character in %q", s)
			}
		}
	}
	host, port, err := net.SplitHostPort(m.Peer)
	if err != nil {
		return Meta{}, fmt.Errorf("peer address: %w", err)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" {
		return Meta{}, fmt.Errorf("peer address %q is not host:port", m.Peer)
	}
	return m, nil
}
