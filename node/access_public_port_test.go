package node

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"encoding/pem"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/port"
)

// writePair makes a certificate for 127.0.0.1 with this serial number.
func writePair(t *testing.T, dir string, serial int64) (cert, key string) {
	t.Helper()
	return writePairUntil(t, dir, serial, time.Now().Add(time.Hour))
}

// writePairUntil is writePair with the end of its life, which began a year before.
func writePairUntil(t *testing.T, dir string, serial int64, end time.Time) (cert, key string) {
	t.Helper()
	priv, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "registry"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: end.AddDate(-1, 0, 0), NotAfter: end, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, priv.Public(), priv)
	if err != nil {
		t.Fatal(err)
	}
	b, err := x509.MarshalECPrivateKey(priv)
	if err != nil {
		t.Fatal(err)
	}
	cert, key = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	for name, block := range map[string]*pem.Block{cert: {Type: "CERTIFICATE", Bytes: der}, key: {Type: "EC PRIVATE KEY", Bytes: b}} {
		if err := os.WriteFile(name, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return cert, key
}

// TestTLSOnThePublicPort serves over TLS and takes up a renewed certificate.
func TestTLSOnThePublicPort(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		cert, key := writePair(t, dir, 1)
		c := newCluster(t, 1, func(cfg *Config) { cfg.TLSCert, cfg.TLSKey = cert, key })
		serial := func() (int64, error) {
			client := &http.Client{Transport: &http.Transport{DialContext: simnet.Of(t).DialContext, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
			resp, err := client.Get("https://" + c.nodes[0].Addr() + "/v2/")
			if err != nil {
				return 0, err
			}
			defer resp.Body.Close()
			return resp.TLS.PeerCertificates[0].SerialNumber.Int64(), nil
		}
		is := func(want int64) func() error {
			return func() error {
				got, err := serial()
				if err == nil && got != want {
					err = x509.CertificateInvalidError{}
				}
				return err
			}
		}
		c.await("the first certificate", is(1))
		writePair(t, dir, 2)
		c.await("the renewed certificate", is(2))
	})
}

// TestHTTP2Window: by HTTP/2 a client may send several MiB in each round trip, on
// one request and on all of a connection.
func TestHTTP2Window(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		cert, key := writePair(t, t.TempDir(), 1)
		c := newCluster(t, 1, func(cfg *Config) { cfg.TLSCert, cfg.TLSKey = cert, key })
		conn, err := dialTLS(t, c.nodes[0].Addr(), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		const noSettings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		if _, err := io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"+noSettings); err != nil {
			t.Fatal(err)
		}
		// RFC 9113, sections 4.1, 6.5 and 6.9. A connection begins with 65,535.
		ofStream, ofConnection := uint32(0), uint32(65535)
		for ofStream == 0 || ofConnection == 65535 {
			frame := make([]byte, 9)
			if _, err := io.ReadFull(conn, frame); err != nil {
				t.Fatal(err)
			}
			payload := make([]byte, int(frame[0])<<16|int(frame[1])<<8|int(frame[2]))
			if _, err := io.ReadFull(conn, payload); err != nil {
				t.Fatal(err)
			}
			switch frame[3] {
			case 4: // SETTINGS
				for ; len(payload) >= 6; payload = payload[6:] {
					if binary.BigEndian.Uint16(payload) == 4 { // SETTINGS_INITIAL_WINDOW_SIZE
						ofStream = binary.BigEndian.Uint32(payload[2:])
					}
				}
			case 8: // WINDOW_UPDATE
				ofConnection += binary.BigEndian.Uint32(payload)
			}
		}
		if ofStream != port.HTTP2ReceiveWindow || ofConnection != port.HTTP2ReceiveWindow {
			t.Errorf("%d on a request, %d on a connection; want %d", ofStream, ofConnection, port.HTTP2ReceiveWindow)
		}
	})
}

// TestFullPublicPort: strangers cannot take more connections than there may be,
// nor shut out others by those on which they ask nothing.
func TestFullPublicPort(t *testing.T) {
	t.Parallel()
	const most = 3
	dir := t.TempDir()
	for _, row := range []struct {
		name string
		tls  bool
	}{{"plain", false}, {"TLS", true}} {
		t.Run(row.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				ln, err := simnet.Of(t).Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				busy, release := make(chan struct{}), make(chan struct{})
				srv := port.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/busy" {
						busy <- struct{}{}
						<-release
					}
				}), slog.New(slog.DiscardHandler))
				clients, idle := port.NewConnLimiter(most*port.FilesPerClient, port.DetectMemory(), func() int64 { return 0 }), make(chan struct{}, 100)
				srv.ConnState = func(conn net.Conn, state http.ConnState) {
					clients.TrackConnState(conn, state)
					if state == http.StateIdle {
						idle <- struct{}{}
					}
				}
				var serving sync.WaitGroup
				serving.Go(func() {
					if row.tls {
						cert, key := writePair(t, dir, 1)
						_ = srv.ServeTLS(ln, cert, key)
					} else {
						_ = srv.Serve(ln)
					}
				})
				defer serving.Wait()
				defer srv.Close()
				dial := func() net.Conn {
					t.Helper()
					conn, err := simnet.Of(t).DialContext(t.Context(), "tcp", ln.Addr().String())
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { _ = conn.Close() })
					if row.tls {
						return tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
					}
					return conn
				}

				var open []net.Conn
				for range most + 1 {
					open = append(open, dial())
					getOver(t, open[len(open)-1], "/")
					<-idle
				}
				ends(t, "the connection that waited longest", open[0])

				var asking sync.WaitGroup
				for _, conn := range open[1:] {
					asking.Go(func() { getOver(t, conn, "/busy") })
					<-busy
				}
				ends(t, "a connection beyond those at work", dial())
				close(release)
				asking.Wait()
				for range most {
					<-idle
				}
				getOver(t, dial(), "/")
			})
		})
	}
}

// TestSavedCertificates: editors and PowerShell write PEM files with marks, in
// UTF-16 and with other line ends.
func TestSavedCertificates(t *testing.T) {
	cert, key := writePair(t, t.TempDir(), 1)
	plain, err := os.ReadFile(cert)
	if err != nil {
		t.Fatal(err)
	}
	windows := bytes.ReplaceAll(plain, []byte("\n"), []byte("\r\n"))
	wide := []byte{0xFF, 0xFE}
	for _, b := range windows {
		wide = append(wide, b, 0)
	}
	for name, text := range map[string][]byte{"a mark": append([]byte("\uFEFF"), plain...), "Windows": windows, "UTF-16": wide} {
		if err := os.WriteFile(cert, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := port.NewCertReloader(cert, key, nil); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := Authorities(cert); err != nil {
			t.Errorf("%s: as an authority: %v", name, err)
		}
	}
}
