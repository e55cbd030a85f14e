package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// CheckFiles reads the files that the settings name, as Start does, and changes none. The error has
// one line for each file that would keep the node from starting.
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
		_, err := newCertReloader(c.TLSCert, c.TLSKey, c.Log)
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
		check("audit-log", c.checkAuditLogPath())
	}
	if info, err := os.Stat(c.Data); err == nil && !info.IsDir() {
		check("data", fmt.Errorf("%s is not a directory", c.Data))
	}
	// Only a node that creates a mesh generates a missing secret. One that is not accessible is not
	// checked, because it belongs to the service's user.
	switch _, err := os.ReadFile(c.SecretFile); {
	case errors.Is(err, fs.ErrPermission):
	case errors.Is(err, fs.ErrNotExist) && len(c.Join) == 0 && len(c.Expect) == 0:
	default:
		_, err := trust.ReadSecrets(c.SecretFile, false)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// checkAuditLogPath returns an error if the audit log cannot be a file at its path.
func (c Config) checkAuditLogPath() error {
	if info, err := os.Stat(c.AuditLog); err == nil && info.IsDir() {
		return fmt.Errorf("%s is a directory", c.AuditLog)
	}
	dir := filepath.Dir(c.AuditLog)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) && dir != filepath.Clean(c.Data) { // Start creates the data directory
		return fmt.Errorf("the directory %s does not exist", dir)
	}
	return nil
}
