package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/port"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// PathSetting is a setting that names a file or a directory.
type PathSetting struct {
	Flag, Path string
	IsWritten  bool // the node writes there
}

// IsReadOnly reports whether the path, or its directory if it does not exist, is mounted read-only.
func (p PathSetting) IsReadOnly() bool {
	err := checkWriteAccess(p.Path)
	if errors.Is(err, fs.ErrNotExist) {
		err = checkWriteAccess(filepath.Dir(p.Path))
	}
	return errors.Is(err, syscall.EROFS)
}

// Paths returns the files and directories that the settings name.
func (c Config) Paths() []PathSetting {
	return slices.DeleteFunc([]PathSetting{
		{"data", c.Data, true}, {"audit-log", c.AuditLog, true}, {"secret-file", c.SecretFile, false}, {"htpasswd", c.Htpasswd, false},
		{"tls-cert", c.TLSCert, false}, {"tls-key", c.TLSKey, false}, {"tls-client-ca", c.TLSClientCA, false}, {"apply", c.Apply, false},
		{"edge-token-file", c.EdgeTokenFile, false}, {"edge-ca", c.EdgeCA, false},
	}, func(p PathSetting) bool { return p.Path == "" || p.Path == "-" })
}

// CheckFiles checks the settings against this machine: it reads the files that they name with the
// functions that Start uses, and tries the addresses. It changes no file, and works while the node is
// running. The error joins one error for each problem. For a path that the node could not write, that
// is an fs.PathError with the Op "write".
func (c Config) CheckFiles() error {
	c, err := c.withDefaults()
	if err != nil {
		return err
	}
	var errs []error
	check := func(flag string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("--%s: %w", flag, err))
		}
	}
	if c.TLSCert != "" {
		_, err := port.NewCertReloader(c.TLSCert, c.TLSKey, c.Log)
		errs = append(errs, err)
	}
	if c.TLSClientCA != "" {
		_, err := Authorities(c.TLSClientCA)
		check("tls-client-ca", err)
	}
	if c.Htpasswd != "" {
		check("htpasswd", auth.CheckHtpasswd(c.Htpasswd))
	}
	if c.AuditLog != "" && c.AuditLog != "-" {
		check("audit-log", c.checkWritableFile(c.AuditLog))
	}
	errs = append(errs, c.checkEdgeFiles())
	state, err := inspectDataDir(c.Data, c.Managed)
	check("data", err)
	if c.Apply != "" {
		check("apply", c.checkApplyFile(state))
	}
	check("zone", checkZoneSpelling(c.Zone, readKnownZones(c.Data)))
	check("secret-file", c.checkSecretFile(state))
	for _, l := range c.listenFlags() {
		check(l.flag, c.checkCanListenOnHost(l.addr))
	}
	check("advertise", c.checkHostResolves(c.Advertise))
	return errors.Join(errs...)
}

// createsMesh reports whether a node with these settings and this state would create a new mesh by
// itself. Only such a node generates a missing secret.
func (c Config) createsMesh(state datadir.State) bool {
	return len(c.Join) == 0 && len(c.Expect) == 0 && state.MeshID() == ""
}

func (c Config) checkSecretFile(state datadir.State) error {
	_, err := os.ReadFile(c.SecretFile)
	switch {
	case errors.Is(err, fs.ErrPermission) && filepath.Dir(c.SecretFile) == filepath.Clean(c.Data) && checkWriteAccess(c.Data) != nil:
		return nil // the directory belongs to another user, which the check of --data reports
	case datadir.CanRestoreSecret(c.Data, c.SecretFile):
		return nil
	case errors.Is(err, fs.ErrNotExist) && c.createsMesh(state):
		return c.checkWritableFile(c.SecretFile)
	}
	_, err = trust.ReadSecrets(c.SecretFile, false)
	return err
}

// checkWritableFile returns an error if the node could not write or create a file at path.
func (c Config) checkWritableFile(path string) error {
	info, err := os.Stat(path)
	switch dir := filepath.Dir(path); {
	case err == nil && info.IsDir():
		return fmt.Errorf("%s is a directory", path)
	case err == nil:
		err = checkWriteAccess(path)
	case dir == filepath.Clean(c.Data): // Start creates the data directory, which has its own check
		return nil
	case errors.Is(err, syscall.ENOTDIR):
	default:
		if err = checkWriteAccess(dir); errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("the directory %s does not exist", dir)
		}
	}
	return wrapWriteError(path, err)
}

func wrapWriteError(path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: "write", Path: path, Err: err}
}

// inspectDataDir returns the node state in dir, and the error that starting a node there would cause. It
// locks and creates nothing.
func inspectDataDir(dir string, isManaged bool) (datadir.State, error) {
	existing := dir
	info, err := os.Stat(existing)
	for ; err != nil && existing != filepath.Dir(existing); info, err = os.Stat(existing) {
		existing = filepath.Dir(existing)
	}
	if err == nil && !info.IsDir() {
		return datadir.State{}, fmt.Errorf("%s is not a directory", existing)
	}
	// A node that has data also serves from a read-only disk.
	if err := checkWriteAccess(existing); err != nil && !(datadir.IsUsed(dir) && errors.Is(err, syscall.EROFS)) {
		return datadir.State{}, wrapWriteError(dir, err)
	}
	return datadir.Inspect(dir, isManaged)
}

// checkCanListenOnHost returns an error if this machine cannot listen on the host of addr. It does not test the
// port, which the running node may be using.
func (c Config) checkCanListenOnHost(addr string) error {
	host, _, _ := net.SplitHostPort(addr)
	if host == "" {
		return nil
	}
	ln, err := c.Network.Stack().Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return fmt.Errorf("this machine cannot listen on %s: %w", host, errors.Unwrap(err))
	}
	return ln.Close()
}

// resolveTimeout limits the DNS lookup of checkHostResolves.
const resolveTimeout = 10 * time.Second

func (c Config) checkHostResolves(host string) error {
	if host == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	_, err := c.Network.Stack().LookupNetIP(ctx, "ip", host)
	return err
}
