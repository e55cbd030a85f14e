package mirroragent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

	// uninstallCheckTimeout is how long a stopping agent waits for the API. It must leave time to restore
	// the files within the pod's grace period.
	uninstallCheckTimeout = 10 * time.Second
	uninstallCheckDelay   = time.Second

	maxObjectSize = 4 << 20 // etcd stores no larger object
)

// Kubernetes reads objects of one namespace from the Kubernetes API.
type Kubernetes struct {
	Server    string // URL of the API
	CAFile    string
	Namespace string

	// TokenFiles are tried in order while the API answers 401. A pod's own token also ends when the
	// pod is deleted by force, so only a second one, from a Secret, shows that the account is gone.
	TokenFiles []string
}

// InCluster returns the API as a pod reaches it. extraTokenFile may be "".
func InCluster(extraTokenFile string) (*Kubernetes, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("this is not a Kubernetes pod: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set")
	}
	namespace, err := os.ReadFile(filepath.Join(serviceAccountDir, "namespace"))
	if err != nil {
		return nil, fmt.Errorf("the pod has no service account: %w", err)
	}
	k := &Kubernetes{
		Server: "https://" + net.JoinHostPort(host, port), CAFile: filepath.Join(serviceAccountDir, "ca.crt"),
		Namespace: strings.TrimSpace(string(namespace)), TokenFiles: []string{filepath.Join(serviceAccountDir, "token")},
	}
	if extraTokenFile != "" {
		k.TokenFiles = append(k.TokenFiles, extraTokenFile)
	}
	return k, nil
}

// object has the fields that the agent reads from a Service, a DaemonSet or a Namespace.
type object struct {
	Kind     string
	Metadata struct{ DeletionTimestamp string }
	Spec     struct{ ClusterIP string }
	Message  string // of a refusal, whose Kind is Status

	statusCode int
}

func (o object) refusal() error {
	return fmt.Errorf("the Kubernetes API answered %d: %s", o.statusCode, o.Message)
}

// fetchObject returns the API's answer, which may be a refusal.
func (k *Kubernetes) fetchObject(ctx context.Context, path string) (o object, err error) {
	for _, file := range k.TokenFiles {
		if o, err = k.fetchWithToken(ctx, path, file); err != nil || o.statusCode != http.StatusUnauthorized {
			break
		}
	}
	return o, err
}

func (k *Kubernetes) fetchWithToken(ctx context.Context, path, tokenFile string) (o object, err error) {
	token, err := os.ReadFile(tokenFile)
	if err != nil {
		return o, err
	}
	authorities, err := os.ReadFile(k.CAFile)
	if err != nil {
		return o, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, k.Server+path, nil)
	if err != nil {
		return o, err
	}
	req.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	resp, err := newHTTPClient(authorities, false).Do(req)
	if err != nil {
		return o, err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxObjectSize)).Decode(&o); err != nil || o.Kind == "" {
		return o, fmt.Errorf("%s answered %s without a Kubernetes object", k.Server, resp.Status)
	}
	o.statusCode = resp.StatusCode
	return o, nil
}

// fetchClusterIP returns the address of a Service. Machines reach it, but cannot resolve the Service's
// name. The agent does not use DNS either, whose image may have to come from the mesh.
func (k *Kubernetes) fetchClusterIP(ctx context.Context, name string) (string, error) {
	service, err := k.fetchObject(ctx, "/api/v1/namespaces/"+k.Namespace+"/services/"+url.PathEscape(name))
	if err == nil && service.statusCode != http.StatusOK {
		err = service.refusal()
	}
	if err != nil {
		return "", fmt.Errorf("read the Service %s: %w", name, err)
	}
	if _, err := netip.ParseAddr(service.Spec.ClusterIP); err != nil {
		return "", fmt.Errorf("the Service %s has no cluster IP", name)
	}
	return service.Spec.ClusterIP, nil
}

// isUninstalled reports whether a DaemonSet is gone or going. An uninstall deletes the agent's account
// and role at the same time, so a refusal counts too. It must be repeated, because an API server that
// is starting may refuse wrongly.
func (k *Kubernetes) isUninstalled(ctx context.Context, daemonSet string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, uninstallCheckTimeout)
	defer cancel()
	for wasRefused := false; ; {
		o, err := k.fetchObject(ctx, "/apis/apps/v1/namespaces/"+k.Namespace+"/daemonsets/"+url.PathEscape(daemonSet))
		if err == nil && o.statusCode == http.StatusOK && o.Metadata.DeletionTimestamp == "" {
			// The pods of a namespace are deleted before its other objects.
			o, err = k.fetchObject(ctx, "/api/v1/namespaces/"+k.Namespace)
			if err == nil && o.statusCode == http.StatusForbidden { // the role need not allow this
				return false, nil
			}
		}
		isRefused := o.statusCode == http.StatusUnauthorized || o.statusCode == http.StatusForbidden
		switch {
		case err != nil:
		case o.statusCode == http.StatusOK:
			return o.Metadata.DeletionTimestamp != "", nil
		case o.statusCode == http.StatusNotFound, isRefused && wasRefused:
			return true, nil
		default:
			err = o.refusal()
		}
		wasRefused = isRefused
		if !sleep(ctx, uninstallCheckDelay) {
			return false, err
		}
	}
}
