package outbound

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func newTestTransport(t *testing.T, isQuiet bool) *Transport {
	transport := NewTransport(&Dialer{Stack: simnet.Of(t), Timeout: 20 * time.Second, IsQuiet: isQuiet})
	transport.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	transport.ForceAttemptHTTP2 = true
	return transport
}

// get returns the protocol of a complete response.
func get(transport *Transport, url string, timeout time.Duration) (string, error) {
	resp, err := (&http.Client{Transport: transport, Timeout: timeout}).Get(url)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.Proto, err
}

func TestDroppedPackets(t *testing.T) {
	simnet.CheckSilence(t, 4*time.Second, "", func(t *testing.T, s simnet.Service) func() error {
		transport := newTestTransport(t, true)
		return func() error {
			_, err := get(transport, s.URL, 4*time.Second)
			return err
		}
	})
}

func TestSlowLinkKeepsItsTimeout(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		n := simnet.Of(t)
		s := n.StartService("h2", http.NotFoundHandler())
		n.Delay("", "first", 8*time.Second)
		n.Hold("", "second")
		if protocol, err := get(newTestTransport(t, true), s.URL, time.Minute); protocol != "HTTP/2.0" || err != nil {
			t.Errorf("%s, %v", protocol, err)
		}
	})
}

func TestSatelliteLinkPaysForOneHandshake(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		n := simnet.Of(t)
		s := n.StartService("h2", http.NotFoundHandler())
		n.Delay("", "first", 400*time.Millisecond)
		n.Delay("", "second", 400*time.Millisecond)
		transport := newTestTransport(t, true)
		handshakes := 0
		transport.WrapConn = func(conn net.Conn) net.Conn {
			handshakes++
			return conn
		}
		if _, err := get(transport, s.URL, time.Minute); err != nil || handshakes != 1 {
			t.Errorf("%d handshakes, %v", handshakes, err)
		}
	})
}

func TestUnknownAuthorityIsReportedAtOnce(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		s := simnet.Of(t).StartService("h2", http.NotFoundHandler())
		simnet.Of(t).Hold("", "first")
		transport := newTestTransport(t, false)
		transport.TLSClientConfig = nil
		if _, err := get(transport, s.URL, time.Second); !errors.As(err, new(*tls.CertificateVerificationError)) {
			t.Error(err)
		}
	})
}

func TestAddressThatHangsIsTriedLast(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		s := simnet.Of(t).StartService("h2", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)) == "198.51.100.1:443" {
				<-r.Context().Done()
			}
		}))
		transport := newTestTransport(t, false)
		_, first := get(transport, s.URL, time.Second)
		_, second := get(transport, s.URL, time.Second)
		if !errors.Is(first, context.DeadlineExceeded) || second != nil {
			t.Errorf("%v, and then %v", first, second)
		}
	})
}

func TestTimeoutClosesASharedConnectionOnlyIfItIsSilent(t *testing.T) {
	for _, row := range []struct{ isQuiet, isDropped bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
			s := simnet.Of(t).StartService("h2", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				for range 50 {
					_, _ = io.WriteString(w, ".")
					_ = http.NewResponseController(w).Flush()
					time.Sleep(time.Second)
				}
			}))
			transport := newTestTransport(t, row.isQuiet)
			began := time.Now()
			time.AfterFunc(time.Second, func() {
				if row.isDropped {
					simnet.Of(t).DropConnections("", "first")
				}
				_, _ = get(transport, s.URL, 15*time.Second)
			})
			if _, err := get(transport, s.URL, time.Hour); (err != nil) != row.isDropped || time.Since(began) > time.Minute {
				t.Errorf("%+v: the other request ended after %v: %v", row, time.Since(began), err)
			}
		})
	}
}

func TestKnownAddressAndDNSStandInForEachOther(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
		n := simnet.Of(t)
		n.StartService("h2", http.NotFoundHandler())
		d := &Dialer{Stack: n, Timeout: time.Minute, KnownIP: func(string) netip.Addr { return netip.MustParseAddr("198.51.100.2") }}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		n.SilenceDNS(true)
		if _, err := d.DialContext(ctx, "tcp", "example.com:443"); err != nil {
			t.Errorf("without DNS: %v", err)
		}
		n.SilenceDNS(false)
		n.Hold("", "second")
		if _, err := d.DialContext(ctx, "tcp", "example.com:443"); err != nil {
			t.Errorf("with a stale address: %v", err)
		}
	})
}

func TestFamiliesAlternate(t *testing.T) {
	ip := netip.MustParseAddr
	got := interleaveFamilies([]netip.Addr{ip("::2"), ip("::3"), ip("::4"), ip("::ffff:192.0.2.1"), ip("192.0.2.2")})
	if fmt.Sprint(got) != "[::2 192.0.2.1 ::3 192.0.2.2 ::4]" {
		t.Error(got)
	}
}

func TestEachAddressOfANameIsChecked(t *testing.T) {
	const first, second = "198.51.100.1", "198.51.100.2"
	errRefused := errors.New("the address is not allowed")
	for _, c := range []struct {
		allowed string
		want    error
	}{
		{allowed: first},
		{allowed: second},
		{allowed: "none", want: errRefused},
	} {
		simnet.RunSimulated(t, func(t *testing.T) { // needs machines with their own addresses
			simnet.Of(t).StartService("h2", http.NotFoundHandler())
			d := &Dialer{Stack: simnet.Of(t), Timeout: time.Minute}
			d.CheckIP = func(ip string) error {
				if ip != c.allowed {
					return errRefused
				}
				return nil
			}

			conn, err := d.DialContext(t.Context(), "tcp", "example.com:443")
			if !errors.Is(err, c.want) {
				t.Fatalf("a dial that allows %s: got %v, want %v", c.allowed, err, c.want)
			}
			if err == nil && conn.RemoteAddr().String() != c.allowed+":443" {
				t.Errorf("a dial that allows only %s has reached %s", c.allowed, conn.RemoteAddr())
			}
		})
	}
}
