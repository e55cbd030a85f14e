package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

const (
	generatedSecretBytes = 32
	createSecretTimeout  = 30 * time.Second
)

func createSecretsCommand() *cobra.Command {
	var accountDir string
	c := &cobra.Command{
		Use:   "create-secrets NAME/KEY...",
		Short: "Create Kubernetes secrets with a random value, unless they exist",
		Long: `Create Kubernetes secrets in the pod's namespace, each with 32 random bytes in base64
under KEY. A secret that exists is left as it is. The pod's service account needs only
the right to create secrets.`,
		Args: func(_ *cobra.Command, args []string) error {
			for _, arg := range args {
				if name, key, _ := strings.Cut(arg, "/"); name == "" || key == "" {
					return usageError{fmt.Errorf("%q: must be NAME/KEY", arg)}
				}
			}
			if len(args) == 0 {
				return usageError{errors.New("name at least one secret, as NAME/KEY")}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			for _, arg := range args {
				name, key, _ := strings.Cut(arg, "/")
				isNew, err := createSecret(c.Context(), accountDir, name, key)
				switch {
				case err != nil:
					return fmt.Errorf("create the secret %s: %w", name, err)
				case isNew:
					fmt.Fprintln(c.OutOrStdout(), "created the secret", name)
				default:
					fmt.Fprintln(c.OutOrStdout(), "kept the secret", name)
				}
			}
			return nil
		},
	}
	c.Flags().StringVar(&accountDir, "service-account", "/var/run/secrets/kubernetes.io/serviceaccount", "directory with the files token, namespace and ca.crt")
	return c
}

// createSecret does not look first, because the API server refuses a second secret of one name
// atomically. So jobs may run twice or at the same time.
func createSecret(ctx context.Context, accountDir, name, key string) (isNew bool, _ error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return false, errors.New("this is not a Kubernetes pod: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set")
	}
	namespace, namespaceErr := os.ReadFile(filepath.Join(accountDir, "namespace"))
	token, err := os.ReadFile(filepath.Join(accountDir, "token"))
	if err := errors.Join(namespaceErr, err); err != nil {
		return false, err
	}
	body, err := json.Marshal(newRandomSecret(name, key))
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, createSecretTimeout)
	defer cancel()
	url := fmt.Sprintf("https://%s/api/v1/namespaces/%s/secrets", net.JoinHostPort(host, port), bytes.TrimSpace(namespace))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return false, err
	}
	req.Header.Set("Authorization", "Bearer "+string(bytes.TrimSpace(token)))
	req.Header.Set("Content-Type", "application/json")
	resp, err := (&remote{ca: filepath.Join(accountDir, "ca.crt")}).Do(req)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	var status struct{ Reason, Message string }
	_ = json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&status) // the status code is reported in any case
	switch {
	case resp.StatusCode == http.StatusCreated:
		return true, nil
	case status.Reason == "AlreadyExists": // a quota's update can conflict too, with the same code
		return false, nil
	}
	return false, fmt.Errorf("the Kubernetes API answered %s: %s", resp.Status, printable(status.Message))
}

// newRandomSecret returns a Kubernetes Secret. It has no label app.kubernetes.io/instance, by which
// Argo CD would claim and prune it.
func newRandomSecret(name, key string) map[string]any {
	value := make([]byte, generatedSecretBytes)
	rand.Read(value)
	return map[string]any{
		"apiVersion": "v1",
		"kind":       "Secret",
		"metadata":   map[string]any{"name": name, "labels": map[string]string{"app.kubernetes.io/managed-by": "flotilla"}},
		"stringData": map[string]string{key: base64.StdEncoding.EncodeToString(value)},
	}
}
