package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/x509"
	"encoding/pem"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// readTar returns the entries of a tar by name, and fails if one is not readable by every user.
func readTar(t *testing.T, r io.Reader) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	for archive := tar.NewReader(r); ; {
		header, err := archive.Next()
		if err == io.EOF {
			return files
		} else if err != nil {
			t.Fatal(err)
		}
		if header.Mode&0o004 == 0 || (header.Typeflag == tar.TypeDir && header.Mode&0o001 == 0) {
			t.Errorf("%s has mode %o", header.Name, header.Mode)
		}
		if files[header.Name], err = io.ReadAll(archive); err != nil {
			t.Fatal(err)
		}
	}
}

func TestImageTrustsPublicCAs(t *testing.T) {
	s, _ := sample(t)
	layer, err := (&image{source: s}).layer([]byte("program"))
	if err != nil {
		t.Fatal(err)
	}
	files := readTar(t, bytes.NewReader(layer))
	var names []string
	for block, rest := pem.Decode(files["etc/ssl/certs/ca-certificates.crt"]); block != nil; block, rest = pem.Decode(rest) {
		root, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, root.Subject.CommonName)
	}
	for _, want := range []string{"Amazon Root CA 1", "DigiCert Global Root G2", "GTS Root R1", "ISRG Root X1"} {
		if !slices.Contains(names, want) {
			t.Errorf("%s is not among the image's %d root certificates", want, len(names))
		}
	}
	if !bytes.Contains(files["licenses/CA-CERTIFICATES"], []byte("Mozilla Public License")) {
		t.Error("the image lacks the licence of the certificates")
	}
}

// Building the Dockerfile needs a Docker engine and a base image, so this test only reads it.
func TestDockerfileCopiesCAs(t *testing.T) {
	dockerfile, err := os.ReadFile("../Dockerfile")
	if err != nil {
		t.Fatal(err)
	}
	_, lastStage, _ := strings.Cut(string(dockerfile), "\nFROM scratch\n")
	for _, path := range []string{"/etc/ssl/certs/ca-certificates.crt", "/licenses/CA-CERTIFICATES"} {
		if !regexp.MustCompile(`(?m)^COPY .* ` + regexp.QuoteMeta(path) + `$`).MatchString(lastStage) {
			t.Errorf("the Dockerfile does not copy %s into the image", path)
		}
	}
}

func TestDebRecommendsCAs(t *testing.T) {
	// A .deb is an ar archive, in which a 60-byte header that starts with the name precedes each member.
	deb := pack(t)["flotilla_1.2.3-1_amd64.deb"]
	control, err := gzip.NewReader(bytes.NewReader(deb[bytes.Index(deb, []byte("control.tar.gz"))+60:]))
	if err != nil {
		t.Fatal(err)
	}
	if fields := readTar(t, control)["./control"]; !bytes.Contains(fields, []byte("\nRecommends: ca-certificates\n")) {
		t.Errorf("the package does not recommend ca-certificates:\n%s", fields)
	}
}
