package sigstoretest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/url"
	"slices"
	"time"

	"github.com/digitorus/timestamp"
)

// Instance has the keys of one Sigstore. A nil key turns its service off. A copy with another key is the same instance after
// a rotation.
type Instance struct {
	LogKey, CertificateLogKey, TimestampKey *ecdsa.PrivateKey

	key       *ecdsa.PrivateKey
	authority *x509.Certificate
}

// Identity is what a certificate says. Its JSON is the content of a token for the server.
type Identity struct {
	Issuer    string `json:"iss"`
	Subject   string `json:"sub"` // a URL
	Source    string `json:"source"`
	SourceRef string `json:"ref"`
	IsExpired bool   `json:"expired"` // the certificate has ended before it is issued
}

// New returns an instance with all services.
func New() Instance {
	i := Instance{LogKey: NewKey(), CertificateLogKey: NewKey(), TimestampKey: NewKey(), key: NewKey()}
	i.authority = &x509.Certificate{
		Subject: pkix.Name{CommonName: "test authority"}, NotBefore: time.Now().AddDate(0, 0, -1), NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	i.authority = i.createCertificate(i.authority, i.key.Public())
	return i
}

// NewKey returns a key for a service.
func NewKey() *ecdsa.PrivateKey { return must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }

// TrustedRoot returns the instance's trusted_root.json.
func (i Instance) TrustedRoot() string {
	validity := fmt.Sprintf(`"validFor":{"start":%q}`, i.authority.NotBefore.Format(time.RFC3339))
	describeLog := func(key *ecdsa.PrivateKey) string {
		if key == nil {
			return ""
		}
		return fmt.Sprintf(`{"baseUrl":"https://log.test","hashAlgorithm":"SHA2_256","logId":{"keyId":%q},
			"publicKey":{"rawBytes":%q,"keyDetails":"PKIX_ECDSA_P256_SHA_256",%s}}`, encode(hashKey(key)), encode(marshalKey(key)), validity)
	}
	stampers := ""
	if i.TimestampKey != nil {
		stampers = fmt.Sprintf(`{"certChain":{"certificates":[{"rawBytes":%q},{"rawBytes":%q}]},%s}`,
			encode(i.certifyTimestampKey().Raw), encode(i.authority.Raw), validity)
	}
	return fmt.Sprintf(`{"mediaType":"application/vnd.dev.sigstore.trustedroot+json;version=0.1","tlogs":[%s],"ctlogs":[%s],
		"certificateAuthorities":[{"certChain":{"certificates":[{"rawBytes":%q}]},%s}],"timestampAuthorities":[%s]}`,
		describeLog(i.LogKey), describeLog(i.CertificateLogKey), encode(i.authority.Raw), validity, stampers)
}

// createCertificate returns the same bytes for the same arguments, because ECDSA without a source of randomness is deterministic.
func (i Instance) createCertificate(template *x509.Certificate, key crypto.PublicKey) *x509.Certificate {
	template.SerialNumber = big.NewInt(1)
	return must(x509.ParseCertificate(must(x509.CreateCertificate(nil, template, i.authority, key, i.key))))
}

func (i Instance) certifyIdentity(id Identity, key crypto.PublicKey) *x509.Certificate {
	start := time.Now().Add(-time.Minute)
	if id.IsExpired {
		start = start.Add(-time.Hour)
	}
	const issuerField, sourceField, sourceRefField = 8, 12, 14
	newExtension := func(field int, text string) pkix.Extension {
		return pkix.Extension{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 57264, 1, field}, Value: must(asn1.MarshalWithParams(text, "utf8"))}
	}
	template := &x509.Certificate{
		URIs: []*url.URL{must(url.Parse(id.Subject))}, NotBefore: start, NotAfter: start.Add(10 * time.Minute),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageCodeSigning},
		ExtraExtensions: []pkix.Extension{newExtension(issuerField, id.Issuer), newExtension(sourceField, id.Source), newExtension(sourceRefField, id.SourceRef)},
	}
	if i.CertificateLogKey != nil {
		template.ExtraExtensions = append(template.ExtraExtensions, i.logCertificate(i.createCertificate(template, key)))
	}
	return i.createCertificate(template, key)
}

// logCertificate returns the extension with a signed certificate timestamp, as in sections 3.2 and 3.3 of RFC 6962.
func (i Instance) logCertificate(draft *x509.Certificate) pkix.Extension {
	const version, certificateTimestamp, precertificate, withSHA256, withECDSA = 0, 0, 1, 4, 3
	prefixLength := func(size int, b []byte) []byte {
		return append(binary.BigEndian.AppendUint32(nil, uint32(len(b)))[4-size:], b...)
	}
	now := binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixMilli()))
	noExtensions := prefixLength(2, nil)
	signature := sign(i.CertificateLogKey, slices.Concat(
		[]byte{version, certificateTimestamp}, now, []byte{0, precertificate}, hashKey(i.key), prefixLength(3, draft.RawTBSCertificate), noExtensions))
	stamp := slices.Concat([]byte{version}, hashKey(i.CertificateLogKey), now, noExtensions, []byte{withSHA256, withECDSA}, prefixLength(2, signature))
	return pkix.Extension{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 11129, 2, 4, 2}, Value: must(asn1.Marshal(prefixLength(2, prefixLength(2, stamp))))}
}

// certifyTimestampKey writes the extended key usage itself, because RFC 3161 requires it to be critical.
func (i Instance) certifyTimestampKey() *x509.Certificate {
	timeStamping := must(asn1.Marshal([]asn1.ObjectIdentifier{{1, 3, 6, 1, 5, 5, 7, 3, 8}}))
	return i.createCertificate(&x509.Certificate{
		Subject: pkix.Name{CommonName: "test timestamps"}, NotBefore: i.authority.NotBefore, NotAfter: i.authority.NotAfter,
		KeyUsage:        x509.KeyUsageDigitalSignature,
		ExtraExtensions: []pkix.Extension{{Id: asn1.ObjectIdentifier{2, 5, 29, 37}, Critical: true, Value: timeStamping}},
	}, i.TimestampKey.Public())
}

func (i Instance) createTimestamp(r *timestamp.Request) []byte {
	stamp := timestamp.Timestamp{
		HashAlgorithm: r.HashAlgorithm, HashedMessage: r.HashedMessage, Nonce: r.Nonce, AddTSACertificate: r.Certificates,
		Time: time.Now(), Policy: asn1.ObjectIdentifier{2, 999},
	}
	return must(stamp.CreateResponseWithOpts(i.certifyTimestampKey(), i.TimestampKey, crypto.SHA256))
}

func sign(key *ecdsa.PrivateKey, message []byte) []byte {
	return must(ecdsa.SignASN1(rand.Reader, key, hash(message)))
}

func hash(b []byte) []byte {
	sum := sha256.Sum256(b)
	return sum[:]
}

func hashKey(key *ecdsa.PrivateKey) []byte { return hash(marshalKey(key)) }

func marshalKey(key *ecdsa.PrivateKey) []byte { return must(x509.MarshalPKIXPublicKey(key.Public())) }

func encode(b []byte) string { return base64.StdEncoding.EncodeToString(b) }

func encodePEM(c *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
