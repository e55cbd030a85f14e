package port

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/textfile"
)

// CertReloader serves the public port's certificate and reloads it when its files change, so that a
// renewal needs no restart. If the new files are incomplete or do not match, it logs that and keeps
// the old pair.
type CertReloader struct {
	certFile, keyFile string
	log               *slog.Logger

	mu        sync.Mutex // guards the fields below
	pair      *tls.Certificate
	modTimes  [2]time.Time
	checkedAt time.Time
}

// NewCertReloader loads the certificate and key. Its error is a configuration error.
func NewCertReloader(cert, key string, log *slog.Logger) (*CertReloader, error) {
	k := &CertReloader{certFile: cert, keyFile: key, log: log}
	if err := k.load(); err != nil {
		return nil, fmt.Errorf("--tls-cert, --tls-key: %w", err)
	}
	return k, nil
}

func (k *CertReloader) load() error {
	stamp, err := k.statModTimes()
	if err != nil {
		return err
	}
	pair, err := textfile.ReadKeyPair(k.certFile, k.keyFile)
	if err != nil {
		return err
	}
	k.pair, k.modTimes = &pair, stamp
	return nil
}

func (k *CertReloader) statModTimes() (s [2]time.Time, err error) {
	for i, name := range []string{k.certFile, k.keyFile} {
		info, err := os.Stat(name)
		if err != nil {
			return s, err
		}
		s[i] = info.ModTime()
	}
	return s, nil
}

// GetCertificate is the tls.Config.GetCertificate hook. It checks the files for changes at most once
// a second.
func (k *CertReloader) GetCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now := time.Now(); now.Sub(k.checkedAt) > time.Second {
		k.checkedAt = now
		if stamp, err := k.statModTimes(); err == nil && stamp != k.modTimes {
			if err := k.load(); err != nil {
				k.log.Warn("the new TLS certificate is invalid; the old one stays in use", "error", err)
			} else {
				k.log.Info("TLS certificate reloaded", "file", k.certFile)
			}
		}
	}
	return k.pair, nil
}

// TLSConfig returns a server configuration that uses the current certificate.
func (k *CertReloader) TLSConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: k.GetCertificate, NextProtos: []string{"h2", "http/1.1"}}
}
