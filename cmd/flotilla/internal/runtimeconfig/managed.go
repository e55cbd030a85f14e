package runtimeconfig

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// managedRemark begins every fragment of Managed, and tells it from one that an operator installed.
const managedRemark = "# Written by flotilla mirror agent, which reverts changes to this part.\n"

// managedCAFile is the copy of Setup.CAPEM in the hosts directory.
const managedCAFile = "flotilla-ca.pem"

// Managed is the containerd of a machine whose files a program keeps current. Unlike
// [Runtime.Install], it treats each registry separately, because no operator is there to resolve a conflict.
type Managed struct {
	Root       string // where the machine's file system is mounted
	ConfigFile string // absolute path of config.toml on the machine
	HostsDir   string // absolute path on the machine; "" for the config_path of ConfigFile
	Owner      string // who manages the files; the files of another owner are left alone
}

// Apply installs a setup, and restores the files of registries that are no longer in it. It ignores
// Setup.CAFile, and installs a copy of Setup.CAPEM. An error means that some pulls may bypass the
// mesh; the other registries are configured all the same.
func (m Managed) Apply(s Setup) (changes []Change, warnings []string, err error) {
	dir, err := m.findHostsDir()
	if err != nil {
		return nil, nil, err
	}
	j, err := m.openJournal(dir)
	if err != nil {
		return nil, nil, err
	}
	if j.Owner != m.Owner {
		return nil, nil, fmt.Errorf("the agent of %q already configures this machine; if that is gone, delete %s", j.Owner, m.journalFile())
	}
	var errs []error
	wanted := map[string]bool{}
	s.CAFile = ""
	if s.CAPEM != "" {
		s.CAFile = path.Join(dir, managedCAFile)
		wanted[s.CAFile] = true
		// containerd fails every pull of a registry whose hosts.toml names a missing file.
		if err := j.install(Fragment{file: s.CAFile, text: s.CAPEM}); err != nil {
			return j.changes, nil, err
		}
	}
	for _, registry := range s.Registries {
		if !IsRegistryHost(registry) {
			errs = append(errs, fmt.Errorf("%q is not the host of a registry", registry))
			continue
		}
		f, err := m.renderRegistry(dir, registry, s)
		wanted[f.file] = true // after a conflict, the earlier fragment stays
		if err == nil {
			err = j.install(f)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s is not configured: %w", registry, err))
		}
	}
	if len(errs) > 0 { // a fragment that was not replaced may still name the copy
		wanted[path.Join(dir, managedCAFile)] = true
	}
	errs = append(errs, j.restoreExcept(wanted))
	return j.changes, m.inspect(dir, s).Warnings, errors.Join(errs...)
}

// Restore reverses Apply. It leaves the files of another owner alone, unless ofAnyOwner is set.
func (m Managed) Restore(ofAnyOwner bool) ([]Change, error) {
	dir, err := m.findHostsDir()
	if err != nil {
		return nil, err
	}
	j, err := m.openJournal(dir)
	if err != nil || (j.Owner != m.Owner && !ofAnyOwner) {
		return nil, err
	}
	err = j.restoreExcept(nil)
	return j.changes, err
}

// Diagnose reads containerd's configuration. It finds no problem if the operator has named HostsDir.
func (m Managed) Diagnose() (Diagnosis, error) {
	if m.HostsDir != "" {
		return Diagnosis{HostsDir: path.Clean(m.HostsDir)}, nil
	}
	return diagnoseContainerd(m.Root, m.ConfigFile)
}

func (m Managed) findHostsDir() (string, error) {
	d, err := m.Diagnose()
	return d.HostsDir, err
}

// HashFiles returns a value that changes with any edit of a hosts.toml in dir, and with the copy of the CA.
func (m Managed) HashFiles(dir string) [sha256.Size]byte {
	files, _ := filepath.Glob(filepath.Join(m.Root, dir, "*", "hosts.toml")) // an unreadable directory has none
	hash := sha256.New()
	for _, file := range append(files, filepath.Join(m.Root, dir, managedCAFile)) {
		content, _ := readFileIfExists(file) // Apply reports the files that cannot be read
		fmt.Fprintf(hash, "%q %q\n", file, content)
	}
	return [sha256.Size]byte(hash.Sum(nil))
}

func (m Managed) inspect(dir string, s Setup) Findings {
	in := &inspection{Setup: s, root: m.Root}
	in.inspectContainerd(dir)
	return in.Findings
}

// renderRegistry returns the hosts.toml fragment for one registry of a setup. The fragment's file field is
// set even if an error is returned.
func (m Managed) renderRegistry(dir, registry string, s Setup) (Fragment, error) {
	s.Registries = []string{registry}
	f := renderHostsFiles(dir, s)[0]
	folder := filepath.Dir(resolveHostFile(filepath.Join(m.Root, f.file)))
	f.file = path.Join(dir, filepath.Base(folder), "hosts.toml")
	if conflicts := m.inspect(dir, s).Conflicts; len(conflicts) > 0 {
		return f, errors.New(conflicts[0])
	}
	old, err := readFileIfExists(filepath.Join(m.Root, f.file))
	if rest, _, _ := removeFragments(old); len(rest) == 0 && s.hasFallback(registry) {
		f.text = renderCertificateSettings(folder) + f.text
	}
	return f, err
}

// renderCertificateSettings returns the hosts.toml settings that name the certificate files in a registry's
// folder. containerd discovers those files automatically only while there is no hosts.toml.
func renderCertificateSettings(folder string) (text string) {
	entries, _ := os.ReadDir(folder) // the folder may not exist yet
	var authorities, clients []string
	for _, entry := range entries {
		switch name := entry.Name(); {
		case entry.IsDir():
		case strings.HasSuffix(name, ".crt"):
			authorities = append(authorities, quoteString(name))
		case strings.HasSuffix(name, ".cert"):
			key := strings.TrimSuffix(name, ".cert") + ".key"
			if _, err := os.Lstat(filepath.Join(folder, key)); err != nil {
				key = name // one file has both
			}
			clients = append(clients, "["+quoteString(name)+", "+quoteString(key)+"]")
		}
	}
	settings := map[string][]string{"ca": authorities, "client": clients}
	for _, key := range slices.Sorted(maps.Keys(settings)) {
		if len(settings[key]) > 0 {
			text += key + " = [" + strings.Join(settings[key], ", ") + "]\n"
		}
	}
	return text
}

func hasManagedFragment(content []byte) bool {
	return bytes.Contains(content, []byte(strings.TrimSpace(managedRemark)))
}
