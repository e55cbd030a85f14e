package chartcmd

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
)

const generatedSecretBytes = 32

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
					return cli.NewUsageError(fmt.Errorf("%q: must be NAME/KEY", arg))
				}
			}
			if len(args) == 0 {
				return cli.NewUsageError(errors.New("name at least one secret, as NAME/KEY"))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			for _, arg := range args {
				name, key, _ := strings.Cut(arg, "/")
				isNew, err := createRandomSecretIfAbsent(c.Context(), accountDir, name, key)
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
	c.Flags().StringVar(&accountDir, "service-account", kubeapi.ServiceAccountDir, "directory with the files token, namespace and ca.crt")
	return c
}

// createRandomSecretIfAbsent creates a Kubernetes Secret with a random value under key, unless the Secret
// exists. It needs no prior lookup, because the API server atomically refuses a duplicate name. Jobs may
// therefore run twice or concurrently.
func createRandomSecretIfAbsent(ctx context.Context, accountDir, name, key string) (isNew bool, _ error) {
	cluster, err := kubeapi.InCluster(accountDir)
	if err != nil {
		return false, err
	}
	answer, err := cluster.Create(ctx, "/api/v1/namespaces/"+cluster.Namespace+"/secrets", newRandomSecret(name, key))
	switch {
	case err != nil:
		return false, err
	case answer.StatusCode == http.StatusCreated:
		return true, nil
	case answer.Reason == "AlreadyExists": // a quota's update can conflict too, with the same code
		return false, nil
	}
	return false, answer.Refusal()
}

// newRandomSecret returns a Kubernetes Secret with a random value under key. It omits the label
// app.kubernetes.io/instance, because Argo CD would claim and prune a Secret with that label.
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
