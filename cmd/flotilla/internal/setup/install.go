package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

const recordFile = "installed.json"

// installRecord is the content of recordFile: the machine file that was installed last, with hashes in place of its files.
// What differs from it on the machine is the user's own.
type installRecord struct {
	MachineFile
	// Changes is the number of versions in the file's lineage. It is 0 if the file had none, or an earlier version of flotilla installed it.
	Changes int `json:"changes,omitempty"`
}

// InstallOptions are the user's confirmations.
type InstallOptions struct {
	Name     string // the node or site that the user says this machine is, or ""
	IsForced bool   // the file may be older than the installed one, or from another copy of the directory
}

// Installed is the result of Install.
type Installed struct {
	Role    string   `json:"role"`    // such as "the node hq-1 of registry.example"
	Written []string `json:"written"` // paths of the files that have changed
	HasRun  bool     `json:"hasRun"`  // the data directory holds a node
	// NeedsRestart says that a running node does not follow all changes by itself.
	NeedsRestart bool     `json:"needsRestart"`
	Warnings     []string `json:"warnings,omitempty"`
}

// installation collects the changes of one Install in memory.
type installation struct {
	Installed
	service
	file     MachineFile
	previous installRecord     // the content of recordFile; zero for the first installation
	record   installRecord     // its next content
	settings map[string]string // the settings that change, by flag; "" removes one
	writes   []fileWrite       // the files that change, except the environment file and the secret
	secret   *fileWrite        // nil if the machine has the secret, or is a site
	isMember bool              // the node has created or joined its mesh
}

// Install merges f into the settings of this machine's service. If it refuses, it has changed nothing.
func Install(ctx context.Context, f MachineFile, options InstallOptions) (Installed, error) {
	s, err := loadService(ctx)
	if err != nil {
		return Installed{}, err
	}
	in := newInstallation(s, f)
	if err := in.plan(ctx, options); err != nil {
		return Installed{}, err
	}
	if err := in.validatePlan(ctx); err != nil {
		return Installed{}, err
	}

	if err := in.writePlan(); err != nil {
		return Installed{}, fmt.Errorf("%w; correct that, and run the command again", err)
	}
	return in.Installed, nil
}

func newInstallation(s service, f MachineFile) *installation {
	in := &installation{service: s, file: f, record: installRecord{MachineFile: f}, settings: map[string]string{}}
	in.Role = f.describe()
	in.Written = []string{}
	in.record.Settings = maps.Clone(f.Settings)
	in.record.Files = f.hashFiles()
	if f.lineage != nil {
		in.record.Changes = len(f.lineage.Versions)
	}
	return in
}

// plan decides what changes, and writes nothing.
func (in *installation) plan(ctx context.Context, options InstallOptions) error {
	if err := in.loadRecord(); err != nil {
		return err
	}
	if err := in.checkOrder(options.IsForced); err != nil {
		return err
	}
	if err := in.checkMachine(ctx, options.Name); err != nil {
		return err
	}
	in.warnOfNewAuthority()

	if err := in.planSecret(); err != nil {
		return err
	}
	if err := in.planFiles(); err != nil {
		return err
	}
	return in.planSettings()
}

func (in *installation) isFirst() bool { return in.previous.Mesh == "" }

func (in *installation) warnf(format string, args ...any) {
	in.Warnings = append(in.Warnings, fmt.Sprintf(format, args...))
}

// loadRecord reads the last installation, and checks that the file is for the same machine and mesh.
func (in *installation) loadRecord() error {
	path := in.locate(recordFile)
	text, exists, err := readIfExists(path)
	if err != nil || !exists {
		return err
	}
	if err := json.Unmarshal([]byte(text), &in.previous); err != nil {
		return fmt.Errorf("%s is damaged: delete it", path)
	}

	const advice = `to reuse the machine, see "Starting again" in ` + manualPage
	switch {
	case in.previous.describe() != in.Role:
		return fmt.Errorf("this machine is %s, but the file is for %s; %s", in.previous.describe(), in.Role, advice)
	case in.previous.Mesh != in.file.Mesh:
		return fmt.Errorf("the file is for another mesh of the same name: use the directory from which this machine was set up; %s; "+
			`"Starting again" there deletes the node's images`, lostDirectoryAdvice)
	}
	return nil
}

// checkMachine refuses the file of a node on another machine.
func (in *installation) checkMachine(ctx context.Context, confirmedName string) error {
	if in.file.isForSite() {
		return in.checkSite(confirmedName)
	}

	name := in.file.Settings["name"]
	host := in.file.Settings["advertise"]
	if confirmedName != "" && confirmedName != name {
		return fmt.Errorf("--name %s: the file is for %s", confirmedName, in.Role)
	}

	isConfirmed := confirmedName != "" || in.previous.Settings["advertise"] == host
	if isConfirmed || isOwnHostName(host, in.file.Settings["join"]) || resolvesToThisMachine(ctx, host) {
		return nil
	}
	return fmt.Errorf("the file is for %s, but %s is neither the name nor an address of this machine: "+
		"install this machine's own file, or behind NAT confirm with --name %s", in.Role, host, name)
}

// checkSite refuses another site's token, with which this machine would enrol again once it is revoked.
func (in *installation) checkSite(confirmedName string) error {
	name := in.file.Enrols
	switch {
	case confirmedName == name:
	case confirmedName != "":
		return fmt.Errorf("--name %s: the file is for %q; a reusable token enrols a site under its host name, or under FLOTILLA_EDGE_NAME", confirmedName, name)
	case !in.isFirst() && in.previous.Enrols != name:
		return fmt.Errorf("this machine has the token of %q, but the file is for %q: install its own file, or confirm with --name %s",
			in.previous.Enrols, name, cli.QuoteForShell(name))
	}
	return nil
}

// isOwnHostName reports whether host is the only one of the seeds that begins with this machine's host name.
func isOwnHostName(host, seeds string) bool {
	own, _ := os.Hostname()
	var matches []string
	for seed := range strings.SplitSeq(seeds, ",") {
		name, _, _ := net.SplitHostPort(seed)
		if net.ParseIP(name) == nil && strings.HasPrefix(name+".", strings.ToLower(own)+".") {
			matches = append(matches, name)
		}
	}
	return slices.Equal(matches, []string{host})
}

func resolvesToThisMachine(ctx context.Context, host string) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	return slices.ContainsFunc(addresses, cli.IsOwnAddress)
}

// planSecret refuses the data of another mesh. It never replaces a secret, because the mesh may have changed it since.
func (in *installation) planSecret() error {
	state, hasRun, err := readIfExists(filepath.Join(in.dataDir(), "node.json"))
	if err != nil {
		return err
	}
	in.HasRun = hasRun
	in.isMember = namesMesh(state)

	present, hasSecret, err := readIfExists(in.secretPath())
	if err != nil {
		return err
	}
	wanted := in.file.Files[secretFile]
	isAlone := in.file.Settings["expect"] == in.file.Settings["name"]

	switch {
	case hasSecret && strings.TrimSpace(present) == strings.TrimSpace(wanted):
	case in.isFirst() && hasRun:
		return fmt.Errorf("%s holds a node of another mesh: if you need none of its images, stop the service and empty that directory; %s", in.dataDir(), lostDirectoryAdvice)
	case in.isFirst() && hasSecret:
		return fmt.Errorf("%s is the secret of another mesh: if no node needs it, delete it", in.secretPath())
	case in.file.isForSite(): // a site makes its own secret
	case hasSecret && !in.isMember:
		in.warnf("kept %s, which differs from the file's secret: this node is in no mesh yet, so to take the file's, delete it and run the command again", in.secretPath())
	case hasSecret:
		in.warnf("kept %s, which differs from the file's secret: if you have changed the secret, copy it into the directory on your workstation", in.secretPath())
	case !in.isFirst() && !hasRun && isAlone:
		return fmt.Errorf("%s is empty, and the file names no other node, so this one would create a new mesh: "+
			"mount its disk, or copy a file that names the other nodes; if you do want a new mesh, delete %s", in.dataDir(), in.locate(recordFile))
	default:
		in.secret = &fileWrite{path: in.secretPath(), text: wanted, mode: 0o600, owner: in.user, flag: "secret-file"}
	}
	return nil
}

// namesMesh reports whether the text of a node.json is that of a member.
func namesMesh(text string) bool {
	var state struct{ Cluster string }
	return json.Unmarshal([]byte(text), &state) == nil && state.Cluster != ""
}

// planFiles decides on the files beside the environment file, and adds the settings that name them to the record.
func (in *installation) planFiles() error {
	for _, name := range slices.Sorted(maps.Keys(in.file.Files)) {
		if name == secretFile {
			continue
		}
		w := fileWrite{
			path:  in.locate(name),
			text:  in.file.Files[name],
			mode:  0o640,
			owner: owner{os.Geteuid(), in.user.gid},
			flag:  in.file.listFileFlags()[name],
		}
		if name == AuthorityFile || name == certificateFile { // the saver and the scanner have users of their own
			w.mode = 0o644
		}
		if w.flag != "" {
			in.record.Settings[w.flag] = w.path
		}

		present, exists, err := readIfExists(w.path)
		switch {
		case err != nil:
			return err
		case present == w.text:
			if in.isFirst() && w.isInPlaceWithOtherRights() {
				in.writes = append(in.writes, w)
			}
		case !exists, hashText(present) == in.previous.Files[name]:
			in.writes = append(in.writes, w)
			in.NeedsRestart = in.NeedsRestart || w.flag == "edge-ca" // the node reloads the other files
		case in.isFirst():
			return fmt.Errorf("%s exists with other content: move it away, unless another mesh needs it", w.path)
		default:
			in.warnf("kept your own %s; to take that of the machine file, delete it and run the command again", w.path)
		}
	}
	return nil
}

// planSettings changes a setting only if the machine lacks it, or still has it from the last installation.
func (in *installation) planSettings() error {
	for _, flag := range slices.Sorted(maps.Keys(in.record.Settings)) {
		variable := cli.EnvVarName(flag)
		wanted := in.record.Settings[flag]
		present, isSet := in.variables[variable]
		// Any other setting decides which mesh the node is in, or who may use it.
		isLocalChoice := slices.Contains([]string{"listen", "metrics-listen", "advertise"}, flag)

		switch {
		case present == wanted:
		case !isSet, present == in.previous.Settings[flag]:
			in.settings[flag] = wanted
		case in.isFirst() && !isLocalChoice:
			return fmt.Errorf("this machine has the setting %s=%s, but the file needs %s: remove yours, unless another mesh needs it", variable, present, wanted)
		default:
			in.warnf("kept your setting %s=%s; the file has %s", variable, present, wanted)
		}
	}

	for flag, installed := range in.previous.Settings {
		if in.record.Settings[flag] == "" && in.variables[cli.EnvVarName(flag)] == installed {
			in.settings[flag] = ""
		}
	}
	for flag := range in.settings {
		isOnlyForJoining := flag == "join" || flag == "expect"
		if !isOnlyForJoining || !in.isMember {
			in.NeedsRestart = true
		}
	}
	return nil
}

func readIfExists(path string) (text string, exists bool, _ error) {
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", false, nil
	}
	return string(content), true, err
}
