package trust

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const (
	minSecretBytes = 32 // minimum length of a decoded secret
	maxSecrets     = 2  // the primary secret, and a second one during rotation
)

// ReadSecrets returns the secrets in file, which has one base64 secret per line. The first is the
// primary secret. A second one is also accepted from peers, which allows rotation by a rolling
// restart. If the file is missing and create is set, ReadSecrets generates it, as the first node of
// a mesh must.
func ReadSecrets(file string, create bool) ([][]byte, error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) && create {
		secret, err := createSecretFile(file)
		return [][]byte{secret}, err
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("secret file %s does not exist: copy mesh.secret from the data folder of a member, and name it with --secret-file or FLOTILLA_SECRET_FILE", file)
	}
	if err != nil {
		return nil, fmt.Errorf("secret file: %w", err)
	}
	secrets, err := ParseSecrets(b)
	if err != nil {
		return nil, fmt.Errorf("secret file %s %w", file, err)
	}
	return secrets, nil
}

// ParseSecrets decodes the content of a secret file. Its errors are worded to follow the file's
// name, and never quote the content.
func ParseSecrets(content []byte) ([][]byte, error) {
	text, err := textfile.Decode(content)
	if err != nil {
		return nil, err
	}

	var secrets [][]byte
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		secret, err := base64.StdEncoding.DecodeString(line)
		if err != nil {
			return nil, fmt.Errorf("is not base64 in line %d", i+1)
		}
		if len(secret) < minSecretBytes {
			return nil, fmt.Errorf("holds %d bytes in line %d; at least %d random bytes are needed (head -c 32 /dev/urandom | base64)", len(secret), i+1, minSecretBytes)
		}
		secrets = append(secrets, secret)
	}
	switch {
	case len(secrets) == 0:
		return nil, fmt.Errorf("is empty; at least %d random bytes are needed (head -c 32 /dev/urandom | base64)", minSecretBytes)
	case len(secrets) > maxSecrets:
		return nil, fmt.Errorf("holds %d secrets; two at most, the one to use and another that is accepted", len(secrets))
	case len(secrets) == maxSecrets && bytes.Equal(secrets[0], secrets[1]):
		return nil, errors.New("holds one secret twice; the second line is for another that is accepted")
	}
	return secrets, nil
}

func createSecretFile(file string) ([]byte, error) {
	secret := make([]byte, minSecretBytes)
	rand.Read(secret)
	text := base64.StdEncoding.EncodeToString(secret) + "\n"
	if err := durable.WriteFile(file, []byte(text)); err != nil {
		return nil, fmt.Errorf("secret file: %w", err)
	}
	return secret, nil
}
