package setup

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// The names of files. Each is the same in the directory and on a machine.
const (
	AuthorityFile    = "ca.crt"
	PasswordFile     = "admin.password"
	authorityKeyFile = "ca.key"
	certificateFile  = "tls.crt"
	keyFile          = "tls.key"
	secretFile       = "mesh.secret"
	documentFile     = "initial.yaml"
	tokenFile        = "token"
	meshFile         = "nodes.json"
)

const (
	manualPage          = "docs/guides/operate/init.md"
	lostDirectoryAdvice = `to keep a running mesh without its directory, see "If the directory is lost" in ` + manualPage
)

// initialComment keeps the nodes from applying the document to a mesh that exists.
const initialComment = "# apply: only to a new mesh"

const initialDocument = initialComment + `
accounts:
  - {name: %q, admin: true, password: %q}
`

// Request describes a new mesh, or changes to the directory of an existing one. Nodes have the form [NAME=]HOST[@ZONE].
type Request struct {
	Dir      string
	Registry string   // required for a new mesh; an existing one must have the same
	Nodes    []string // of a new mesh; an existing one must have them
	Admin    string   // "" for admin, or for that of an existing mesh

	Add, Witnesses []string
	Remove         []string // names or hosts
	TLSNames       []string // replace Mesh.TLSNames, unless nil
	Renews         bool

	CertFile, KeyFile, CAFile string // the user's own certificate, and its private authority
}

// Result describes a directory after Update.
type Result struct {
	Mesh
	IsNew        bool      `json:"new"`
	HasAuthority bool      `json:"privateAuthority"` // clients need AuthorityFile
	Expires      time.Time `json:"certificateExpires"`
	Written      []string  `json:"written"` // names of the files that have changed
	Warnings     []string  `json:"warnings,omitempty"`
}

// directory collects the changes of one Update in memory.
type directory struct {
	Result
	path    string
	now     time.Time
	stored  map[string]string // the files as they were found, by name
	files   map[string]string // the files as they should be
	removed []Node
	history history
	// nextWritten is the time for changed machine files. It follows that of all earlier ones, also if the clock was set
	// back, because a machine refuses an older file.
	nextWritten time.Time
}

// Update creates or changes a directory, and brings its machine files up to date. If it refuses, it has written nothing.
func Update(r Request, now time.Time) (Result, error) {
	d := &directory{path: r.Dir, now: now, stored: map[string]string{}}
	if err := d.readFiles(meshFile, historyFile, secretFile, documentFile, PasswordFile, AuthorityFile, authorityKeyFile, certificateFile, keyFile); err != nil {
		return Result{}, err
	}
	d.files = maps.Clone(d.stored)

	_, exists := d.stored[meshFile]
	open := d.createMesh
	if exists {
		open = d.loadMesh
	}
	if err := open(r); err != nil {
		return Result{}, err
	}
	if err := d.loadHistory(); err != nil {
		return Result{}, err
	}

	if err := d.changeNames(r); err != nil {
		return Result{}, err
	}
	if err := d.updateCertificate(r); err != nil {
		return Result{}, err
	}

	d.nextWritten = now.UTC()
	if !now.After(d.LastWritten) {
		d.nextWritten = d.LastWritten.Add(time.Millisecond)
	}
	for _, n := range d.Nodes {
		if err := d.updateMachineFile(n); err != nil {
			return Result{}, err
		}
	}

	if err := d.save(); err != nil {
		return Result{}, err
	}
	d.warnOfReferences()
	d.warnOfReadableSecrets()
	return d.Result, nil
}

// warnOfReferences names what the user must bring to the machines beside the new machine files.
func (d *directory) warnOfReferences() {
	carried := MachineFile{}.listFileFlags()
	names := slices.DeleteFunc(listReferences(string(textfile.Normalize([]byte(d.files[documentFile])))), func(name string) bool {
		_, isCarried := carried[name]
		return isCarried && name != secretFile
	})
	if len(names) > 0 && len(d.Written) > 0 {
		d.Warnings = append(d.Warnings, "the nodes need "+strings.Join(names, ", ")+"; "+referenceAdvice)
	}
}

// warnOfReadableSecrets names the secrets that have lost their mode, as they do in a clone of a Git repository.
func (d *directory) warnOfReadableSecrets() {
	if runtime.GOOS == "windows" {
		return
	}
	names := []string{authorityKeyFile, secretFile, keyFile, documentFile, PasswordFile}
	for _, n := range d.Nodes {
		names = append(names, n.FileName())
	}

	var readable []string
	for _, name := range names {
		info, err := os.Stat(d.locate(name))
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			readable = append(readable, cli.QuoteForShell(d.locate(name)))
		}
	}
	if len(readable) > 0 {
		d.Warnings = append(d.Warnings, "files with secrets are open to other users, as after git clone: run chmod 0600 "+strings.Join(readable, " "))
	}
}

func (d *directory) locate(name string) string { return filepath.Join(d.path, name) }

// readFiles adds those of the files that exist to d.stored.
func (d *directory) readFiles(names ...string) error {
	for _, name := range names {
		text, exists, err := readIfExists(d.locate(name))
		if err != nil {
			return err
		}
		if exists {
			d.stored[name] = text
		}
	}
	return nil
}

func (d *directory) createMesh(r Request) (err error) {
	if len(r.Nodes) == 0 {
		return fmt.Errorf("there is no %s: for a new mesh, name the registry and its nodes; for an existing one, name its directory with --dir; %s", d.locate(meshFile), lostDirectoryAdvice)
	}
	if len(r.Add)+len(r.Remove) > 0 || r.Renews {
		return fmt.Errorf("there is no %s: --add, --remove and --renew need the directory of an existing mesh; name it with --dir; %s", d.locate(meshFile), lostDirectoryAdvice)
	}

	d.IsNew = true
	d.ID = rand.Text()
	d.Admin = cmp.Or(r.Admin, "admin")
	if err := auth.CheckAccountName(d.Admin); err != nil {
		return fmt.Errorf("--admin: %w", err)
	}
	if d.Registry, err = parseRegistry(r.Registry); err != nil {
		return err
	}

	secret := make([]byte, 32)
	rand.Read(secret)
	d.files[secretFile] = base64.StdEncoding.EncodeToString(secret) + "\n"

	password := rand.Text()
	d.files[PasswordFile] = password + "\n"
	d.files[documentFile] = fmt.Sprintf(initialDocument, d.Admin, password)
	return d.addNodes(r.Nodes, false)
}

// loadMesh reads the existing mesh, and checks that r is about it.
func (d *directory) loadMesh(r Request) error {
	var err error
	if d.Mesh, err = decodeMesh(d.stored[meshFile]); err != nil {
		return fmt.Errorf("%s is damaged (%w): restore it from your copy of the directory, and make changes with flags", d.locate(meshFile), err)
	}
	required := []string{secretFile, documentFile}
	if !r.Renews && r.CertFile == "" {
		required = append(required, certificateFile)
	}
	for _, name := range required {
		if d.stored[name] == "" {
			return fmt.Errorf("%s is missing or empty: put it back; every node has a copy", d.locate(name))
		}
	}
	if _, err := trust.ParseSecrets([]byte(d.stored[secretFile])); err != nil {
		return fmt.Errorf("%s %w", d.locate(secretFile), err)
	}
	if err := checkDocument(d.stored[documentFile]); err != nil {
		return fmt.Errorf("%s %w", d.locate(documentFile), err)
	}
	return d.checkRequest(r)
}

// checkDocument refuses an edited document with which nodes would undo later changes, or create an open mesh. Each machine
// validates the rest. The errors follow the file's name, and never quote the password.
func checkDocument(text string) error {
	firstLine, _, _ := strings.Cut(strings.TrimPrefix(textfile.YAML([]byte(text)), "---\n"), "\n")
	if firstLine != initialComment {
		return fmt.Errorf("must begin with the line %q, or the nodes would undo later changes to the accounts", initialComment)
	}

	source, err := settings.Parse([]byte(text))
	if err != nil {
		return errors.New("is not valid YAML: correct it, or put it back; every node has a copy")
	}
	var accounts []admin.UserEntry
	_ = source.Decode(map[string]any{"accounts": &accounts}) // reports all other sections as unknown
	if !slices.ContainsFunc(accounts, func(a admin.UserEntry) bool { return a.Admin }) {
		return errors.New(`has no administrator in "accounts", which a new mesh needs to refuse anonymous pushes: put it back; every node has a copy`)
	}
	return nil
}

// checkRequest refuses a request that describes another mesh than the directory's.
func (d *directory) checkRequest(r Request) error {
	if registry, err := parseRegistry(cmp.Or(r.Registry, d.Registry)); err != nil || registry != d.Registry {
		advice := "for another mesh, name another directory with --dir"
		if len(r.Add)+len(r.Remove)+len(r.Witnesses)+len(r.TLSNames) > 0 {
			advice = "separate the values of a flag with commas; " + advice
		}
		return fmt.Errorf("%s belongs to the mesh %s, not %q: %s", d.locate(meshFile), d.Registry, r.Registry, advice)
	}
	if r.Admin != "" && r.Admin != d.Admin {
		return fmt.Errorf("--admin: the first account of this mesh is %s; add others with flotilla user add", d.Admin)
	}

	for _, text := range r.Nodes {
		n, err := parseNode(text, false)
		if err != nil {
			return err
		}
		if !slices.Contains(d.Nodes, n) {
			return fmt.Errorf("%s has a mesh without the node %q: add it with --add, or name another directory with --dir", d.locate(meshFile), text)
		}
	}
	return nil
}

// changeNames removes and adds nodes, in that order, and sets the further names of the certificate.
func (d *directory) changeNames(r Request) (err error) {
	if d.removed, err = d.removeNodes(r.Remove); err != nil {
		return err
	}
	if err := d.addNodes(r.Add, false); err != nil {
		return err
	}
	if err := d.addNodes(r.Witnesses, true); err != nil {
		return err
	}

	if r.TLSNames == nil {
		return nil
	}
	earlier := d.TLSNames
	d.TLSNames = nil
	for _, text := range r.TLSNames {
		host, err := parseHost(text)
		if err != nil {
			return fmt.Errorf("--tls-name: %w", err)
		}
		d.TLSNames = append(d.TLSNames, host)
	}
	for _, host := range earlier {
		if !slices.Contains(d.listHosts(), host) {
			d.Warnings = append(d.Warnings, "--tls-name has dropped "+host+": if clients still use that name, run the command again with all names")
		}
	}
	return nil
}

// buildMachineFile returns the node's file, without its time and its lineage.
func (d *directory) buildMachineFile(n Node) (MachineFile, error) {
	f := MachineFile{Mesh: d.ID, Registry: d.Registry, Settings: d.buildSettings(n), Files: map[string]string{}}
	for _, name := range []string{secretFile, documentFile} {
		f.Files[name] = string(textfile.Normalize([]byte(d.files[name])))
	}

	// Only the expected blocks go to the machines: a PEM file of the user may also hold the authority's key.
	extractors := map[string]func([]byte) ([]byte, error){certificateFile: textfile.Certificates, keyFile: textfile.PrivateKey}
	if _, exists := d.files[AuthorityFile]; exists {
		extractors[AuthorityFile] = textfile.Certificates
	}
	for name, extract := range extractors {
		blocks, err := extract([]byte(d.files[name]))
		if err != nil {
			return MachineFile{}, fmt.Errorf("%s %w", d.locate(name), err)
		}
		f.Files[name] = string(blocks)
	}
	return f, nil
}

// updateMachineFile keeps the node's file as it is, if only its time or its lineage would change.
func (d *directory) updateMachineFile(n Node) error {
	f, err := d.buildMachineFile(n)
	if err != nil {
		return err
	}
	lineage := d.history.add(f)

	name := n.FileName()
	if err := d.readFiles(name); err != nil {
		return err
	}
	old, err := decodeMachineFile([]byte(d.stored[name]))
	if err == nil && old.Mesh != d.ID {
		return fmt.Errorf("%s belongs to another mesh, or to a site: move it away", d.locate(name))
	}

	f.Written = old.Written
	f.lineage = old.lineage
	if f.encode() != d.stored[name] {
		f.Written = d.nextWritten
		f.lineage = lineage
		d.LastWritten = d.nextWritten
	}
	d.files[name] = f.encode()
	return nil
}

// save writes the files that have changed.
func (d *directory) save() error {
	// A run that writes no machine file leaves the directory of an earlier version as it is.
	if d.LastWritten.Equal(d.nextWritten) {
		d.history.LastWritten = d.LastWritten
		d.files[historyFile] = encodeJSON(d.history)
	}

	d.files[meshFile] = encodeJSON(d.Mesh)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(d.files)), func(name string) bool { return name == meshFile })
	d.Written = slices.DeleteFunc(append(names, meshFile), func(name string) bool { return d.files[name] == d.stored[name] })
	for _, name := range d.Written {
		if _, exists := d.stored[name]; exists && d.IsNew {
			return fmt.Errorf("%s exists, and may belong to another mesh: for a new mesh, name an empty directory with --dir; %s", d.locate(name), lostDirectoryAdvice)
		}
	}

	if err := os.MkdirAll(d.path, 0o700); err != nil {
		return err
	}
	for _, n := range d.removed {
		if _, isAddedAgain := d.files[n.FileName()]; isAddedAgain {
			continue
		}
		if err := os.Remove(d.locate(n.FileName())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	for _, name := range d.Written {
		if err := durable.WriteFile(d.locate(name), []byte(d.files[name])); err != nil {
			return err
		}
	}
	return nil
}
