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

// ReadCertificates returns the Certificates of a file.
func ReadCertificates(file string) ([]byte, error) { return read(file, Certificates) }

// ReadKeyPair is tls.LoadX509KeyPair for files in all forms that Certificates takes.
func ReadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	chain, err := ReadCertificates(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := read(keyFile, privateKey)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(chain, key)
}

func read(file string, take func([]byte) ([]byte, error)) ([]byte, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if b, err = take(b); err != nil {
		return nil, fmt.Errorf("%s %w", file, err)
	}
	return b, nil
}

// Certificates returns the certificates of a file as plain PEM, without anything else
// that it holds, such as a key. It takes DER, and PEM in any encoding and indentation.
// The error continues a sentence that begins with the file's name.
func Certificates(b []byte) ([]byte, error) {
	var out []byte
	if all, err := x509.ParseCertificates(b); err == nil && len(all) > 0 {
		for _, c := range all {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: certificateBlock, Bytes: c.Raw})...)
		}
		return out, nil
	}
	blocks := pemBlocks(b)
	for _, block := range blocks {
		if block.Type == certificateBlock {
			out = append(out, pem.EncodeToMemory(block)...)
		}
	}
	switch {
	case x509.NewCertPool().AppendCertsFromPEM(out): // bundles may hold some that Go cannot parse
		return out, nil
	case len(out) > 0, bytes.Contains(Decode(b), []byte("BEGIN "+certificateBlock+"-")):
		return nil, errors.New("holds an incomplete certificate: copy it again, with its line breaks")
	case len(blocks) > 0:
		return nil, fmt.Errorf("holds no certificate in PEM, but a block of the type %.40q", blocks[0].Type)
	}
	return nil, errors.New("holds no certificate in PEM or DER; convert a .pfx or .p7b file with openssl")
}

// privateKey is Certificates for the first private key of a file.
func privateKey(b []byte) ([]byte, error) {
	_, pkcs8 := x509.ParsePKCS8PrivateKey(b)
	_, pkcs1 := x509.ParsePKCS1PrivateKey(b)
	if _, sec1 := x509.ParseECPrivateKey(b); pkcs8 == nil || pkcs1 == nil || sec1 == nil {
		return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: b}), nil // crypto/tls tries all three
	}
	for _, block := range pemBlocks(b) {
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

// pemBlocks also finds blocks that were copied out of YAML or an e-mail with their
// indentation, and those of files that were joined without a line end between them.
// encoding/pem skips both in silence.
func pemBlocks(b []byte) (blocks []*pem.Block) {
	var text []byte
	for line := range bytes.Lines(bytes.ReplaceAll(Decode(b), []byte("----------BEGIN"), []byte("-----\n-----BEGIN"))) {
		text = append(append(text, bytes.TrimSpace(line)...), '\n')
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		blocks = append(blocks, block)
	}
	return blocks
}
