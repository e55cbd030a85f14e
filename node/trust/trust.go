package trust

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// Protocols of the peer port, negotiated with ALPN (RFC 7301).
const (
	ProtoRaft         = "flotilla-raft/1"
	ProtoRaftDeflated = "flotilla-raft-deflate/1" // compressed Raft, used between zones
	ProtoHTTP         = "http/1.1"
	ProtoHTTP2        = "h2"              // for requests that share connections; see peer.WithSharedConnection
	ProtoCall         = "flotilla-call/1" // unauthenticated, for nodes that may not share a secret
)

func isHTTP(proto string) bool { return proto == ProtoHTTP || proto == ProtoHTTP2 }

// isRaft reports whether proto is one of the Raft protocols, which only members may use.
func isRaft(proto string) bool { return proto == ProtoRaft || proto == ProtoRaftDeflated }

// Identity describes the remote node, as authenticated by a TLS handshake.
type Identity struct {
	ID      string // UUID
	Cluster string // UUID of its mesh; "" until it joins one
	Epoch   metadata.Epoch
	Key     ed25519.PublicKey
	Member  bool // Key is the pinned key of member ID in this mesh; otherwise the node has only proved that it has the secret
}

// derivedKeys holds the CA and the keys derived from one secret. They are the same on every node
// that has the secret.
type derivedKeys struct {
	ca          *x509.Certificate
	caKey       ed25519.PrivateKey
	gossipKey   []byte // AES-256 key for memberlist
	operatorKey []byte // HMAC key for operator tokens
	id          string // see SecretIDs
}

// Trust holds this node's certificate, and the keys with which it authenticates other nodes.
type Trust struct {
	// Left, if set, is called when an inbound connection from the node id closes, which may mean
	// that the node has stopped. It must return quickly. Set it before the first connection.
	Left func(id string)

	// Outlived, if set, is called when a member has completed a handshake with a certificate of a
	// later epoch than this node's. It must return quickly. Set it before the first connection.
	Outlived func(epoch metadata.Epoch)

	// OutlivedBy is like Outlived, but also names the member.
	OutlivedBy func(member Identity)

	id   string
	key  ed25519.PrivateKey
	keys []derivedKeys // one per secret; the first signs our certificate, and all are accepted from peers

	signedMu sync.RWMutex
	signed   map[string]Identity // certificates with a verified signature, by DER encoding; Member is never set

	mu          sync.RWMutex // guards the fields below
	cluster     metadata.Cluster
	pinned      map[string]ed25519.PublicKey // pinned public keys of the members, by ID
	provisional map[string]ed25519.PublicKey // member keys received from another member; used until our own metadata has caught up
	cert        *tls.Certificate             // this node's certificate, issued for cluster
	conns       map[*peerConn]struct{}       // open HTTP connections; see trackConn
}

// New returns the Trust for the node with this id and key. The first secret is the primary one; the
// others are also accepted from peers.
func New(secrets [][]byte, id string, key ed25519.PrivateKey) (*Trust, error) {
	t := &Trust{id: id, key: key, conns: map[*peerConn]struct{}{}, signed: map[string]Identity{}}
	for _, secret := range secrets {
		r, err := deriveKeys(secret)
		if err != nil {
			return nil, err
		}
		t.keys = append(t.keys, r)
	}
	return t, t.Enter(metadata.Cluster{})
}

func deriveKeys(secret []byte) (r derivedKeys, err error) {
	if r.gossipKey, err = hkdf.Key(sha256.New, secret, nil, "flotilla/1 gossip", 32); err != nil {
		return r, fmt.Errorf("derive gossip key: %w", err)
	}
	if r.operatorKey, err = deriveOperatorKey(secret); err != nil {
		return r, err
	}
	id, err := hkdf.Key(sha256.New, secret, nil, "flotilla/1 secret id", 8)
	if err != nil {
		return r, fmt.Errorf("derive the secret's ID: %w", err)
	}
	r.id = hex.EncodeToString(id)
	seed, err := hkdf.Key(sha256.New, secret, nil, "flotilla/1 certificate authority", ed25519.SeedSize)
	if err != nil {
		return r, fmt.Errorf("derive authority: %w", err)
	}
	r.caKey = ed25519.NewKeyFromSeed(seed)
	template := certTemplate("flotilla mesh")
	template.IsCA = true
	template.BasicConstraintsValid = true
	template.KeyUsage = x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, r.caKey.Public(), r.caKey)
	if err != nil {
		return r, fmt.Errorf("make authority: %w", err)
	}
	if r.ca, err = x509.ParseCertificate(der); err != nil {
		return r, fmt.Errorf("parse authority: %w", err)
	}
	return r, nil
}

// SecretIDs returns a name for each secret, the primary one first. A name reveals nothing about its secret.
func (t *Trust) SecretIDs() (ids []string) {
	for _, r := range t.keys {
		ids = append(ids, r.id)
	}
	return ids
}

// GossipKeys returns the encryption keys for gossip, with the primary key first.
func (t *Trust) GossipKeys() [][]byte {
	keys := make([][]byte, len(t.keys))
	for i, r := range t.keys {
		keys[i] = r.gossipKey
	}
	return keys
}

// certTemplate returns a template for a certificate that never expires, so that a machine with a
// wrong clock can still connect. RFC 5280, section 4.1.2.5, reserves the year 9999 for this.
func certTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    time.Date(1970, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:     time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
}

// Enter reissues this node's certificate for the given mesh and epoch.
func (t *Trust) Enter(cluster metadata.Cluster) error {
	template := certTemplate(t.id)
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.URIs = []*url.URL{{Scheme: "flotilla", Host: t.id, Path: "/" + cluster.ID + "/" + strconv.FormatUint(uint64(cluster.Epoch), 10)}}
	der, err := x509.CreateCertificate(rand.Reader, template, t.keys[0].ca, t.key.Public(), t.keys[0].caKey)
	if err != nil {
		return fmt.Errorf("make node certificate: %w", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cluster, t.cert = cluster, &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: t.key}
	return nil
}

// ID returns the id of this node.
func (t *Trust) ID() string { return t.id }

// Public returns the public key of this node.
func (t *Trust) Public() ed25519.PublicKey { return t.key.Public().(ed25519.PublicKey) }

// ClusterID returns the UUID of this node's mesh, or "" if it has none.
func (t *Trust) ClusterID() string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.cluster.ID
}

// SetMembers replaces the pinned keys with those of members, taken from this node's own metadata.
// For each node that is no longer a member, it closes the connections and drops the provisional key.
func (t *Trust) SetMembers(members []metadata.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := publicKeysByID(members)
	for id := range t.pinned {
		if next[id] == nil {
			delete(t.provisional, id)
			t.closeConnsOf(id)
		}
	}
	t.pinned = next
}

// SetProvisional pins member keys received from another member, for use until this node's own
// metadata has them. Each call replaces the previous provisional keys.
func (t *Trust) SetProvisional(members []metadata.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	next := publicKeysByID(members)
	for id := range t.provisional {
		if next[id] == nil && t.pinned[id] == nil {
			t.closeConnsOf(id)
		}
	}
	t.provisional = next
}

func publicKeysByID(members []metadata.Member) map[string]ed25519.PublicKey {
	keys := make(map[string]ed25519.PublicKey, len(members))
	for _, m := range members {
		keys[m.ID] = m.Key
	}
	return keys
}

// Reasons for rejecting a handshake. They appear only in TLS alerts and logs.
var (
	errNotOurSecret  = errors.New("its certificate was made with another secret")
	errOtherCluster  = errors.New("it belongs to another mesh")
	errOtherEpoch    = errors.New("it belongs to another epoch of this mesh, from before or after a recovery, or another recovery")
	errImpersonation = errors.New("it uses a member's UUID with another key")
	ErrNotMember     = errors.New("it is not a member of this mesh")
	ErrOtherNode     = errors.New("another node answers at this address")
	ErrOwnAddress    = errors.New("this node itself answers at this address")
)

// IsSecretRefused reports whether a request has failed because the other node lacks this one's secret, or the reverse. The
// request must be of a Trust that has entered no mesh, because the other node gives no reason.
func IsSecretRefused(err error) bool {
	return errors.Is(err, errNotOurSecret) || isCertificateRefused(err)
}

// isCertificateRefused reports whether err is the alert with which the other node has rejected this one.
func isCertificateRefused(err error) bool {
	alert, isAlert := errors.AsType[*net.OpError](err) // crypto/tls does not export the type of received alerts
	return isAlert && alert.Op == "remote error" && alert.Err.Error() == "tls: bad certificate"
}

// laterEpochError rejects a certificate that has a member's key and a later epoch than this node's.
type laterEpochError struct{ member Identity }

func (laterEpochError) Error() string { return errOtherEpoch.Error() }

// maxSignedCerts limits Trust.signed. A node has one certificate for each epoch and secret.
const maxSignedCerts = 4096

// verifySignature returns the identity in cert if one of the mesh's secrets has signed it. The secrets
// never change, so a success is cached: the check would otherwise cost more than a small request.
func (t *Trust) verifySignature(cert *x509.Certificate) (Identity, error) {
	t.signedMu.RLock()
	peer, ok := t.signed[string(cert.Raw)]
	t.signedMu.RUnlock()
	if ok {
		return peer, nil
	}
	if !slices.ContainsFunc(t.keys, func(r derivedKeys) bool { return cert.CheckSignatureFrom(r.ca) == nil }) {
		return Identity{}, errNotOurSecret
	}
	peer, err := ReadIdentity(cert)
	if err != nil {
		return Identity{}, err
	}
	t.signedMu.Lock()
	defer t.signedMu.Unlock()
	if len(t.signed) >= maxSignedCerts {
		clear(t.signed)
	}
	t.signed[string(cert.Raw)] = peer
	return peer, nil
}

// verifyPeerCert authenticates the node that presented cert, and returns its identity. Mesh, epoch,
// pinned key and membership are checked on every call.
func (t *Trust) verifyPeerCert(cert *x509.Certificate) (Identity, error) {
	peer, err := t.verifySignature(cert)
	if err != nil {
		return Identity{}, err
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	if peer.Cluster != "" && t.cluster.ID != "" {
		if peer.Cluster != t.cluster.ID {
			return Identity{}, errOtherCluster
		}
		if peer.Epoch != t.cluster.Epoch {
			if key := t.pinned[peer.ID]; key != nil && key.Equal(peer.Key) && peer.Epoch > t.cluster.Epoch {
				return Identity{}, laterEpochError{peer}
			}
			return Identity{}, errOtherEpoch
		}
	}
	key, known := t.pinnedKey(peer.ID)
	if known && !bytes.Equal(key, peer.Key) {
		return Identity{}, errImpersonation
	}
	peer.Member = known && peer.Cluster == t.cluster.ID
	return peer, nil
}

// pinnedKey returns the only public key that may use id, if one is known. The caller holds t.mu.
func (t *Trust) pinnedKey(id string) (key ed25519.PublicKey, known bool) {
	if id == t.id {
		return t.Public(), true
	}
	key, known = t.pinned[id]
	if !known {
		key, known = t.provisional[id]
	}
	return key, known
}

// ReadIdentity parses the identity that Enter wrote into a certificate. It does not verify the
// certificate.
func ReadIdentity(cert *x509.Certificate) (Identity, error) {
	key, ok := cert.PublicKey.(ed25519.PublicKey)
	if !ok || len(cert.URIs) != 1 || cert.URIs[0].Scheme != "flotilla" || !ValidID(cert.URIs[0].Host) {
		return Identity{}, errors.New("its certificate names no node")
	}
	cluster, epoch, ok := strings.Cut(strings.TrimPrefix(cert.URIs[0].Path, "/"), "/")
	n, err := strconv.ParseUint(epoch, 10, 64)
	if !ok || err != nil {
		return Identity{}, errors.New("its certificate names no mesh")
	}
	return Identity{ID: cert.URIs[0].Host, Cluster: cluster, Epoch: metadata.Epoch(n), Key: key}, nil
}

// PeerOf returns the identity of an open connection's peer. It verifies the certificate again, so
// the result reflects membership changes since the handshake.
func (t *Trust) PeerOf(cs tls.ConnectionState) (Identity, error) {
	if len(cs.PeerCertificates) == 0 {
		return Identity{}, errNotOurSecret
	}
	return t.verifyPeerCert(cs.PeerCertificates[0])
}

// Config returns the TLS configuration for either side of the peer port. check can reject an
// authenticated identity for the negotiated protocol. Go's chain verification is disabled, because
// it would depend on the clock and does not know the pinned keys. VerifyConnection replaces it on
// every handshake.
func (t *Trust) Config(protos []string, check func(who Identity, proto string) error) *tls.Config {
	ownCert := func() (*tls.Certificate, error) {
		t.mu.RLock()
		defer t.mu.RUnlock()
		return t.cert, nil
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             protos,
		ClientAuth:             tls.RequireAnyClientCert,
		InsecureSkipVerify:     true,
		SessionTicketsDisabled: true,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return ownCert() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return ownCert() },
		VerifyConnection: func(cs tls.ConnectionState) error {
			who, err := t.PeerOf(cs)
			if err != nil && cs.NegotiatedProtocol != ProtoCall {
				return err
			}
			return check(who, cs.NegotiatedProtocol)
		},
	}
}

// Handshake runs the handshake of a connection that newConn, which is tls.Client or tls.Server, makes
// from conn and Config. It returns the connection even if the handshake fails.
//
// TLS verifies a certificate before the peer proves that it has the key, and anyone with the secret
// can make a certificate for a member's public key. A member of a later epoch is therefore rejected,
// and reported to Outlived, only after the handshake has completed.
func (t *Trust) Handshake(ctx context.Context, newConn func(net.Conn, *tls.Config) *tls.Conn, conn net.Conn, protos []string, check func(who Identity, proto string) error) (*tls.Conn, error) {
	config := t.Config(protos, check)
	verify := config.VerifyConnection
	var later laterEpochError
	var isLater bool
	config.VerifyConnection = func(cs tls.ConnectionState) error {
		err := verify(cs)
		reason := err
		if err == nil && cs.NegotiatedProtocol == ProtoCall { // calls are accepted from any node
			_, reason = t.PeerOf(cs)
		}
		later, isLater = errors.AsType[laterEpochError](reason)
		if isLater {
			return nil
		}
		return err
	}
	tc := newConn(conn, config)
	if err := tc.HandshakeContext(ctx); err != nil || !isLater {
		return tc, err
	}
	if t.Outlived != nil {
		t.Outlived(later.member.Epoch)
	}
	if t.OutlivedBy != nil {
		t.OutlivedBy(later.member)
	}
	if tc.ConnectionState().NegotiatedProtocol == ProtoCall {
		return tc, nil
	}
	return tc, later
}
