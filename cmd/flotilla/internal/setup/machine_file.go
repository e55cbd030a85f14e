package setup

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"time"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const (
	machineFileFormat  = 1
	maxMachineFileSize = 4 << 20 // leaves room for a bundle of all public authorities
)

// MachineFile holds all that one node, or the sites of one token, need to start.
type MachineFile struct {
	Mesh     string            `json:"mesh"`             // Mesh.ID, or for a site the URL of its centre
	Registry string            `json:"registry"`         // names the mesh or the centre in messages
	Enrols   string            `json:"enrols,omitempty"` // the name of the site, or of the reusable token
	Written  time.Time         `json:"written"`
	Settings map[string]string `json:"settings"` // by the names of their flags; Install adds those that name Files
	Files    map[string]string `json:"files"`

	// lineage is nil for a site, and in the files of earlier versions.
	lineage *lineage
}

// envelope is the stored form of a MachineFile. The checksum finds damage, but proves no origin. It covers the decoded
// content, so that a tool may indent the file or change its line ends.
type envelope struct {
	Format   int    `json:"flotillaMachineFile"`
	Checksum string `json:"sha256"`
	MachineFile

	// The lineage has a checksum of its own. Earlier versions ignore both fields, and so still find the first checksum right.
	Lineage         *lineage `json:"lineage,omitempty"`
	LineageChecksum string   `json:"lineageSha256,omitempty"`
}

func (e envelope) hashLineage() string {
	if e.Lineage == nil {
		return ""
	}
	return hashText(e.Checksum + encodeJSON(*e.Lineage))
}

// NewSiteFile returns the file for the named site, or the sites of the named token. authority is empty if the centre has a public certificate.
func NewSiteFile(centre, authority, name, token string, now time.Time) MachineFile {
	f := MachineFile{
		Mesh:     centre,
		Registry: centre,
		Enrols:   name,
		Written:  now.UTC(),
		Settings: map[string]string{"edge-of": centre, "listen": "127.0.0.1:5000"}, // a new site has no accounts
		Files:    map[string]string{tokenFile: token + "\n"},
	}
	if authority != "" {
		f.Files[AuthorityFile] = authority
	}
	return f
}

func (f MachineFile) isForSite() bool { return f.Settings["edge-of"] != "" }

// describe returns what the file makes of a machine.
func (f MachineFile) describe() string {
	if f.isForSite() {
		return "a site of " + f.Registry
	}
	return "the node " + f.Settings["name"] + " of " + f.Registry
}

// listFileFlags returns the files that f may have, each with the flag that names it, if any.
func (f MachineFile) listFileFlags() map[string]string {
	if f.isForSite() {
		return map[string]string{tokenFile: "edge-token-file", AuthorityFile: "edge-ca"}
	}
	return map[string]string{certificateFile: "tls-cert", keyFile: "tls-key", documentFile: "apply", AuthorityFile: "", secretFile: ""}
}

// Save writes the file so that only its owner can read it.
func (f MachineFile) Save(path string) error { return durable.WriteFile(path, []byte(f.encode())) }

func (f MachineFile) encode() string {
	e := envelope{Format: machineFileFormat, Checksum: hashText(encodeJSON(f)), MachineFile: f, Lineage: f.lineage}
	e.LineageChecksum = e.hashLineage()
	return encodeJSON(e)
}

// ReadMachineFile reads a file, and checks that it is whole.
func ReadMachineFile(path string) (MachineFile, error) {
	file, err := os.Open(path)
	if err != nil {
		return MachineFile{}, err
	}
	defer file.Close()

	content, err := io.ReadAll(io.LimitReader(file, maxMachineFileSize))
	if err != nil {
		return MachineFile{}, err
	}
	f, err := decodeMachineFile(content)
	if err != nil {
		return MachineFile{}, fmt.Errorf("%s %w", path, err)
	}
	return f, nil
}

// plainSetting matches the settings that need no quotes in an environment file.
var plainSetting = regexp.MustCompile(`^[a-z-]+=[\w.:,/%~\[\]-]+$`)

// decodeMachineFile words its errors to follow the file's name. They never quote a secret.
func decodeMachineFile(content []byte) (MachineFile, error) {
	var e envelope
	err := json.Unmarshal(textfile.Normalize(content), &e)
	switch {
	case e.Format > machineFileFormat:
		return MachineFile{}, errors.New("was written by a later version: upgrade this machine")
	case err != nil, e.Format != machineFileFormat:
		return MachineFile{}, errors.New("is damaged, or is no machine file: copy the file that ends in .flotilla again")
	case e.Checksum != hashText(encodeJSON(e.MachineFile)), e.LineageChecksum != e.hashLineage():
		return MachineFile{}, errors.New("is damaged or was edited, because its checksum is wrong: copy it again, and put your own settings into flotilla.env")
	}

	for name := range e.Files {
		if _, isKnown := e.listFileFlags()[name]; !isKnown {
			return MachineFile{}, fmt.Errorf("has the unexpected file %.60q", name)
		}
	}
	for flag, value := range e.Settings {
		if !plainSetting.MatchString(flag + "=" + value) {
			return MachineFile{}, fmt.Errorf("has the invalid setting %.60q", flag)
		}
	}
	e.lineage = e.Lineage
	return e.MachineFile, nil
}

func encodeJSON[T Mesh | history | lineage | MachineFile | envelope | installRecord](value T) string {
	encoded, _ := json.MarshalIndent(value, "", "  ") // these types have nothing that JSON cannot encode
	return string(encoded) + "\n"
}

func hashText(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }
