package port

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// CertReloader serves the public port's certificate and the authorities of its clients, and reloads them when their
// files change, so that a renewal needs no restart. If the new files are incomplete or do not match, it keeps what it had.
type CertReloader struct {
	log      *slog.Logger
	certFile string

	mu        sync.Mutex // guards the fields below
	sources   []*tlsSource
	checkedAt time.Time
	pair      *tls.Certificate
	clientCAs *x509.CertPool // nil if client certificates are not accepted
	// certified has the verified chains of each open connection with a client certificate.
	certified map[net.Conn][][]*x509.Certificate

	// chain caches the result of Chain for pair, and for the authorityFile of authorityModTime.
	chain            Chain
	authorityModTime time.Time
}

// tlsSource is a group of files that are loaded together.
type tlsSource struct {
	flags    string
	files    []string
	load     func() error
	modTimes []time.Time // at the last successful load
	err      error       // of the last attempt
}

// loadIfChanged reports whether it has loaded the files. With isForced, it ignores their times.
func (s *tlsSource) loadIfChanged(isForced bool) (isLoaded bool, err error) {
	var modTimes []time.Time
	for _, name := range s.files {
		info, err := os.Stat(name)
		if err != nil {
			return false, fmt.Errorf("%s: %w", s.flags, err)
		}
		modTimes = append(modTimes, info.ModTime())
	}
	if !isForced && s.err == nil && slices.EqualFunc(modTimes, s.modTimes, time.Time.Equal) {
		return false, nil
	}
	if err := s.load(); err != nil {
		return false, fmt.Errorf("%s: %w", s.flags, err)
	}
	s.modTimes = modTimes
	return true, nil
}

// NewCertReloader loads the certificate and key. Its error is a configuration error.
func NewCertReloader(cert, key string, log *slog.Logger) (*CertReloader, error) {
	k := &CertReloader{log: log, certFile: cert, certified: map[net.Conn][][]*x509.Certificate{}}
	err := k.addSource(&tlsSource{flags: "--tls-cert, --tls-key", files: []string{cert, key}, load: func() error {
		pair, err := textfile.ReadKeyPair(cert, key)
		if err == nil {
			k.pair = &pair
			k.chain = Chain{}
		}
		return err
	}})
	if err != nil {
		return nil, err
	}
	return k, nil
}

// AcceptClients verifies optional client certificates against the authorities in file. When an authority leaves the
// file, the connections of its clients are closed. Its error is a configuration error.
func (k *CertReloader) AcceptClients(file string) error {
	return k.addSource(&tlsSource{flags: "--tls-client-ca", files: []string{file}, load: func() error {
		pem, err := textfile.ReadCertificates(file)
		if err != nil {
			return err
		}
		k.clientCAs = x509.NewCertPool()
		k.clientCAs.AppendCertsFromPEM(pem)
		for conn, chains := range k.certified {
			if !hasTrustedRoot(chains, k.clientCAs) {
				_ = conn.Close()
			}
		}
		return nil
	}})
}

// hasTrustedRoot reports whether a verified chain still leads to one of roots. It leaves the expiry of the client's
// certificate to package auth, which tells the client.
func hasTrustedRoot(chains [][]*x509.Certificate, roots *x509.CertPool) bool {
	return slices.ContainsFunc(chains, func(chain []*x509.Certificate) bool {
		root := chain[len(chain)-1]
		_, err := root.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: root.NotAfter, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
		return err == nil
	})
}

func (k *CertReloader) addSource(s *tlsSource) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.sources = append(k.sources, s)
	_, err := s.loadIfChanged(true)
	return err
}

// refresh checks the files for changes, at most once a second unless isForced is set. The caller holds mu.
func (k *CertReloader) refresh(isForced bool) {
	if !isForced && time.Since(k.checkedAt) <= time.Second {
		return
	}
	k.checkedAt = time.Now()
	for _, s := range k.sources {
		isLoaded, err := s.loadIfChanged(isForced)
		if isLoaded {
			k.log.Info("TLS certificate reloaded", "file", s.files[0])
		} else if err != nil && (isForced || s.err == nil) {
			k.log.Warn("the new TLS certificate is invalid; the old one stays in use", "error", err)
		}
		s.err = err
	}
}

// Reload reads all files, even if their times are unchanged. k may be nil.
func (k *CertReloader) Reload() {
	if k != nil {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.refresh(true)
	}
}

// Problems returns a line for each group of files that cannot be loaded. k may be nil.
func (k *CertReloader) Problems() (lines []string) {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.refresh(false)
	for _, s := range k.sources {
		if s.err != nil {
			lines = append(lines, s.flags+" cannot be reloaded, so the earlier content stays in use; the node's log says why")
		}
	}
	return lines
}

// GetCertificate is the tls.Config.GetCertificate hook.
func (k *CertReloader) GetCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.refresh(false)
	return k.pair, nil
}

// Attach makes server use the current certificate and authorities. server.ConnState must be set before, if at all.
func (k *CertReloader) Attach(server *http.Server) {
	server.TLSConfig = k.newTLSConfig()
	server.TLSConfig.GetConfigForClient = k.configForClient
	next := server.ConnState
	server.ConnState = func(conn net.Conn, state http.ConnState) {
		if c, ok := conn.(*tls.Conn); ok && (state == http.StateClosed || state == http.StateHijacked) {
			k.mu.Lock()
			delete(k.certified, c.NetConn())
			k.mu.Unlock()
		}
		if next != nil {
			next(conn, state)
		}
	}
}

func (k *CertReloader) newTLSConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: k.GetCertificate, NextProtos: []string{"h2", "http/1.1"}}
}

// configForClient is the tls.Config.GetConfigForClient hook. Without authorities, it keeps the server's configuration.
func (k *CertReloader) configForClient(hello *tls.ClientHelloInfo) (config *tls.Config, _ error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.refresh(false)
	if k.clientCAs != nil {
		config = k.newTLSConfig()
		config.ClientCAs = k.clientCAs
		config.ClientAuth = tls.VerifyClientCertIfGiven
		config.VerifyConnection = func(state tls.ConnectionState) error { return k.admitClient(hello.Conn, state.VerifiedChains) }
	}
	return config, nil
}

// admitClient tracks a connection with a client certificate. It checks the chains again, because they may be from a
// resumed session, or the authorities may have changed during the handshake.
func (k *CertReloader) admitClient(conn net.Conn, chains [][]*x509.Certificate) error {
	if len(chains) == 0 {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if !hasTrustedRoot(chains, k.clientCAs) {
		return errors.New("the CA of the client certificate is no longer trusted")
	}
	k.certified[conn] = chains
	return nil
}
