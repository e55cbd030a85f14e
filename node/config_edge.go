package node

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"strings"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// validateEdge checks the settings that make the mesh a site.
func (c Config) validateEdge() error {
	if c.EdgeOf == "" {
		if c.EdgeTokenFile != "" || c.EdgeName != "" || c.EdgeCA != "" {
			return errors.New("--edge-token-file, --edge-name and --edge-ca need --edge-of")
		}
		return nil
	}
	var errs []error
	u, err := url.Parse(c.EdgeOf)
	if err != nil || u.Host == "" || (u.Scheme != "https" && u.Scheme != "http") || u.User != nil || strings.ContainsAny(c.EdgeOf, "?#") {
		// The value is not quoted, because it may hold a token.
		errs = append(errs, errors.New("--edge-of: must be the centre's URL, such as https://registry.example, without a password or a query"))
	}
	if err := sitelist.CheckName(c.EdgeName); c.EdgeName != "" && err != nil {
		errs = append(errs, fmt.Errorf("--edge-name: %w", err))
	}
	if c.NoOutside {
		errs = append(errs, errors.New("--edge-of needs a node that may connect to the centre: drop --outside=false, or give --edge-of to other nodes"))
	}
	return errors.Join(errs...)
}

// readEdgeToken returns the enrolment token, or "" without --edge-token-file.
func (c Config) readEdgeToken() (string, error) {
	if c.EdgeTokenFile == "" {
		return "", nil
	}
	f, err := os.Open(c.EdgeTokenFile)
	if err != nil {
		return "", fmt.Errorf("--edge-token-file: %w", err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, 64<<10))
	if err != nil {
		return "", fmt.Errorf("--edge-token-file: %w", err)
	}

	text, err = textfile.Decode(text)
	if err != nil {
		return "", fmt.Errorf("--edge-token-file: %s %w", c.EdgeTokenFile, err)
	}

	token, err := sitelist.FindToken(string(text))
	if err != nil {
		return "", fmt.Errorf("--edge-token-file: %w", err)
	}
	return token, nil
}

// readEdgeCA returns the certificates of --edge-ca, or nil without it.
func (c Config) readEdgeCA() ([]byte, error) {
	if c.EdgeCA == "" {
		return nil, nil
	}
	ca, err := textfile.ReadCertificates(c.EdgeCA)
	if err != nil {
		return nil, fmt.Errorf("--edge-ca: %w", err)
	}
	return ca, nil
}

// checkEdgeFiles checks that the files of --edge-ca and --edge-token-file are readable and valid. The token
// file may be absent, because only the enrolment needs it.
func (c Config) checkEdgeFiles() error {
	_, caErr := c.readEdgeCA()
	if _, err := c.readEdgeToken(); !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(caErr, err)
	}
	return caErr
}
