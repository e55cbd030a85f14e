package textfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"strings"
)

const certificateBlock = "CERTIFICATE"

// ReadCertificates reads a file and returns its certificates as PEM; see Certificates.
func ReadCertificates(file string) ([]byte, error) { return readAndExtract(file, Certificates) }

// ReadPrivateKey reads a file and returns its first private key as PEM; see PrivateKey.
func ReadPrivateKey(file string) ([]byte, error) { return readAndExtract(file, PrivateKey) }

// ReadKeyPair is like tls.LoadX509KeyPair, but accepts all formats that Certificates accepts.
func ReadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	chain, err := ReadCertificates(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ReadPrivateKey(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(chain, key)
}

func readAndExtract(file string, extract func([]byte) ([]byte, error)) ([]byte, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if b, err = extract(b); err != nil {
		return nil, fmt.Errorf("%s %w", file, err)
	}
	return b, nil
}

// Certificates extracts the certificates from a file's content and returns them as plain PEM,
// dropping other blocks such as keys. It accepts DER, and PEM in any text encoding and indentation.
// Its error messages are worded to follow the file name.
func Certificates(b []byte) ([]byte, error) {
	var out []byte
	if all, err := x509.ParseCertificates(b); err == nil && len(all) > 0 {
		for _, c := range all {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: certificateBlock, Bytes: c.Raw})...)
		}
		return out, nil
	}
	blocks := decodePEMBlocks(b)
	for _, block := range blocks {
		if block.Type == certificateBlock {
			out = append(out, pem.EncodeToMemory(block)...)
		}
	}
	switch {
	case x509.NewCertPool().AppendCertsFromPEM(out): // one valid certificate is enough, since bundles may include some that Go cannot parse
		return out, nil
	case len(out) > 0, bytes.Contains(Normalize(b), []byte("BEGIN "+certificateBlock+"-")):
		return nil, errors.New("holds an incomplete certificate: copy it again, with its line breaks")
	case len(blocks) > 0:
		return nil, fmt.Errorf("holds no certificate in PEM, but a block of the type %.40q", blocks[0].Type)
	}
	return nil, errors.New("holds no certificate in PEM or DER; convert a .pfx or .p7b file with openssl")
}

// PrivateKey returns the first private key in a file's content as plain PEM. It accepts the
// same formats as Certificates.
func PrivateKey(b []byte) ([]byte, error) {
	_, pkcs8 := x509.ParsePKCS8PrivateKey(b)
	_, pkcs1 := x509.ParsePKCS1PrivateKey(b)
	if _, sec1 := x509.ParseECPrivateKey(b); pkcs8 == nil || pkcs1 == nil || sec1 == nil {
		return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: b}), nil // crypto/tls tries all three encodings, whatever the block type
	}
	for _, block := range decodePEMBlocks(b) {
		switch {
		case !strings.HasSuffix(block.Type, "PRIVATE KEY"):
		case strings.HasPrefix(block.Type, "ENCRYPTED"), block.Headers["DEK-Info"] != "":
			return nil, errors.New("holds a key with a passphrase: remove it with openssl pkey -in OLD -out NEW")
		default:
			return pem.EncodeToMemory(block), nil
		}
	}
	return nil, errors.New("holds no private key in PEM or DER")
}

// PublicKeys returns the public keys in a file's content, which must have no other kind of PEM block.
func PublicKeys(b []byte) ([]*pem.Block, error) {
	blocks := decodePEMBlocks(b)
	for _, block := range blocks {
		if block.Type != "PUBLIC KEY" {
			return nil, fmt.Errorf("holds a block of the type %.40q instead of a public key", block.Type)
		}
	}
	if len(blocks) == 0 || len(blocks) != bytes.Count(Normalize(b), []byte("-BEGIN ")) {
		return nil, errors.New("holds no public key in PEM, or an incomplete one")
	}
	return blocks, nil
}

// decodePEMBlocks returns all PEM blocks in b. Unlike encoding/pem, which silently skips them, it
// also finds blocks that were copied with indentation from YAML or an e-mail, and blocks of files
// that were concatenated without a newline.
func decodePEMBlocks(b []byte) (blocks []*pem.Block) {
	var text []byte
	for line := range bytes.Lines(bytes.ReplaceAll(Normalize(b), []byte("----------BEGIN"), []byte("-----\n-----BEGIN"))) {
		text = append(append(text, bytes.TrimSpace(line)...), '\n')
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks = append(blocks, block)
	}
	return blocks
}
