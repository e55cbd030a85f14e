package setup

import (
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// historyFile is apart from meshFile, in which earlier versions refuse an unknown field.
const historyFile = "history.json"

// history lists what a directory has given to each node, so that a machine can tell a later file from that of another
// copy of the directory. A count alone could not: a stale copy may have made more changes.
type history struct {
	// UnknownUntil is the time of the last machine file that was written without a history. It is zero if there was none.
	UnknownUntil time.Time `json:"unknownUntil,omitzero"`
	// LastWritten equals Mesh.LastWritten, unless an earlier version has run since.
	LastWritten time.Time            `json:"lastWritten"`
	Nodes       map[string][]version `json:"nodes"` // by name, oldest first; a removed node stays, because it may return
}

// version identifies one content of a node's machine file.
type version struct {
	Content string `json:"content"` // see fingerprint
	Secret  string `json:"secret"`  // the start of the hash of the mesh's secret, which a machine does not record
}

// lineage is the part of a history that a machine file carries. The number of its versions is the file's count of changes.
type lineage struct {
	UnknownUntil time.Time `json:"unknownUntil,omitzero"`
	Versions     []string  `json:"versions"` // fingerprints, oldest first; the last is that of the file
}

// fingerprint identifies the content of a machine file, given the hashes of its files. It uses only what the recordFile of
// every version of flotilla has.
func fingerprint(f MachineFile, hashes map[string]string) string {
	content := MachineFile{Settings: maps.Clone(f.Settings), Files: hashes}
	for _, flag := range f.listFileFlags() {
		delete(content.Settings, flag)
	}
	return hashText(encodeJSON(content))[:16]
}

// hashFiles returns the hashes of the files, except the secret, by name.
func (f MachineFile) hashFiles() map[string]string {
	hashes := map[string]string{}
	for name, text := range f.Files {
		if name != secretFile {
			hashes[name] = hashText(text)
		}
	}
	return hashes
}

// add makes f the last version of its node, and returns the lineage for f.
func (h *history) add(f MachineFile) *lineage {
	name := f.Settings["name"]
	current := version{Content: fingerprint(f, f.hashFiles()), Secret: hashText(f.Files[secretFile])[:8]}
	if versions := h.Nodes[name]; len(versions) == 0 || versions[len(versions)-1] != current {
		h.Nodes[name] = append(versions, current)
	}

	l := &lineage{UnknownUntil: h.UnknownUntil}
	for _, v := range h.Nodes[name] {
		l.Versions = append(l.Versions, v.Content)
	}
	return l
}

// loadHistory reads the history, before the directory changes. If an earlier version has written machine files, the history
// continues with the state that it has left.
func (d *directory) loadHistory() error {
	if text, exists := d.stored[historyFile]; exists && !d.IsNew {
		if err := json.Unmarshal(textfile.Normalize([]byte(text)), &d.history); err != nil {
			return fmt.Errorf("%s is damaged (%w): if this is the current copy of the directory, delete that file", d.locate(historyFile), err)
		}
	}
	if d.history.Nodes == nil {
		d.history.Nodes = map[string][]version{}
	}
	if d.history.LastWritten.Equal(d.LastWritten) {
		return nil
	}

	d.history.UnknownUntil = d.LastWritten
	for _, n := range d.Nodes {
		// The user may have deleted a file for a renewal. That state is then left out.
		if f, err := d.buildMachineFile(n); err == nil {
			d.history.add(f)
		}
	}
	return nil
}
