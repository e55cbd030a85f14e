package gossip

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/memberlist"
)

// reportedMeta is the wire form of a node's metadata together with its report.
type reportedMeta struct {
	Meta
	Report string `json:"r,omitempty"`
}

// MaxReportSize returns how many bytes of this node's metadata are left for a report.
func (m *Members) MaxReportSize() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	plain, _ := json.Marshal(m.meta) // a struct of strings and numbers cannot fail
	return memberlist.MetaMaxSize - len(plain) - len(`,"r":""`)
}

// PublishReport announces a short text, which this package does not interpret, in place of the last
// one. It reaches every node that gossip reaches, and is sent to all of them, so it should rarely
// change. PublishReport does not wait for the broadcast. After an error the caller should retry.
func (m *Members) PublishReport(report string) error {
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	if m.isClosed() {
		return errClosed
	}
	m.mu.Lock()
	encoded, fits := encodeWithReport(m.meta, report)
	if fits {
		m.report = report
		m.encodedMeta = encoded
	}
	m.mu.Unlock()
	if !fits {
		return fmt.Errorf("a report of %d bytes does not fit into the node's metadata", len(report))
	}
	_ = m.list.UpdateNode(time.Nanosecond) // only the wait times out; the broadcast stays queued
	if !bytes.Equal(m.list.LocalNode().Meta, encoded) {
		return errors.New("memberlist dropped the update, because it refuted a suspicion at the same time")
	}
	return nil
}

// Report returns what another node last passed to PublishReport, even if the node is down.
func (m *Members) Report(id string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e, ok := m.entries[id]; ok {
		return e.report
	}
	return ""
}

func encodeWithReport(meta Meta, report string) (encoded []byte, fits bool) {
	encoded, err := json.Marshal(reportedMeta{meta, report})
	return encoded, err == nil && len(encoded) <= memberlist.MetaMaxSize
}

// parseReport returns the report in a node's metadata, or "" if there is none.
func parseReport(encoded []byte) string {
	var meta reportedMeta
	_ = json.Unmarshal(encoded, &meta) // an unreadable report counts as none
	return meta.Report
}
