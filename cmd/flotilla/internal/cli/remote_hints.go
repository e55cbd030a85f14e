package cli

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"syscall"

	"github.com/flotilla-registry/flotilla/api/client"
)

var (
	errPlaintextPassword = plaintextError("the password")
	errPlaintextToken    = plaintextError("the token and use it for ten minutes")
)

func plaintextError(exposed string) error {
	return NewUsageError(fmt.Errorf("--server is plain HTTP on another machine, so anyone on the network could read %s; use https, run the command on that machine, or add --plaintext", exposed))
}

// addHint adds advice in terms of the command's flags to an error of the API client, and
// marks mistakes in those flags as usage errors.
func (r *Remote) addHint(err error) error {
	unknownCA := errors.As(err, new(x509.UnknownAuthorityError))
	switch {
	case errors.As(err, new(*client.TokenError)):
		if errors.Is(err, client.ErrPlaintext) {
			err = errPlaintextToken
		}
		if r.secretSource != "" {
			return fmt.Errorf("%w; %s names the secret file, and while it is set, the account from flotilla login is not used", err, r.secretSource)
		}
		return fmt.Errorf("%w; or use an account: flotilla login", err)
	case client.StatusCode(err) == http.StatusUnauthorized && r.secretSource == EnvVarName("secret-file") && isReadable(r.SecretFile):
		return fmt.Errorf("%w; the command has used %s; if that secret is of another mesh, change or unset FLOTILLA_SECRET_FILE", err, r.describeTarget())
	case errors.Is(err, client.ErrPlaintext):
		return errPlaintextPassword
	case IsUnknownRoute(err) && strings.HasSuffix(strings.TrimSuffix(r.Server, "/"), "/v2"):
		return fmt.Errorf("%v: leave /v2/ out of the server's URL", err)
	case errors.Is(err, client.ErrInvalidServer):
		return NewUsageError(fmt.Errorf("--server: %w", err))
	case errors.Is(err, syscall.ECONNREFUSED) && r.serverSource == "" && r.secretSource == EnvVarName("secret-file"):
		return rewordedError{err, fmt.Sprintf("no node answers at %s: start it, name another one with --server, or unset FLOTILLA_SECRET_FILE to use a saved login", r.DisplayServer())}
	case errors.Is(err, syscall.ECONNREFUSED) && r.serverSource == EnvVarName("server"):
		return rewordedError{err, fmt.Sprintf("no node answers at %s: start it, or name another one with --server; this one is from FLOTILLA_SERVER", r.DisplayServer())}
	case errors.Is(err, syscall.ECONNREFUSED):
		return rewordedError{err, fmt.Sprintf("no node answers at %s: start it, or name another one with --server", r.DisplayServer())}
	case unknownCA && r.CA != "" && r.caSource == EnvVarName("ca"):
		return fmt.Errorf("%w: the CA in %s did not sign it; pass the CA that did with --ca, or unset FLOTILLA_CA", err, r.CA)
	case unknownCA && r.CA != "":
		return fmt.Errorf("%w: the CA in %s did not sign it; pass the CA that did with --ca", err, r.CA)
	case unknownCA:
		return fmt.Errorf("%w: name your CA with --ca FILE or FLOTILLA_CA", err)
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Errorf("%w: use a name of the certificate in the URL of the server", err)
	case errors.As(err, new(tls.RecordHeaderError)), errors.Is(err, http.ErrSchemeMismatch):
		return fmt.Errorf("%s does not use TLS: use http:// in its URL", r.DisplayServer())
	}
	return err
}

// rewordedError replaces the message of an error, and keeps the error for errors.Is and errors.As.
type rewordedError struct {
	error
	text string
}

func (e rewordedError) Error() string { return e.text }
func (e rewordedError) Unwrap() error { return e.error }
