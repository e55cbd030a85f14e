package mirroragent

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// uninstallCheckTimeout is how long a stopping agent waits for the API. It must leave time to restore
	// the files within the pod's grace period.
	uninstallCheckTimeout = 10 * time.Second
	uninstallCheckDelay   = time.Second
)

// fetchClusterIP returns the cluster IP of a Service. Host machines can reach that address, but cannot
// resolve the Service's name. The agent avoids DNS too, because the DNS server's image may have to come from
// the mesh.
func fetchClusterIP(ctx context.Context, k *kubeapi.Client, name string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	service, err := k.Get(ctx, "/api/v1/namespaces/"+k.Namespace+"/services/"+url.PathEscape(name))
	if err == nil && service.StatusCode != http.StatusOK {
		err = service.Refusal()
	}
	if err != nil {
		return "", fmt.Errorf("read the Service %s: %w", name, err)
	}
	if _, err := netip.ParseAddr(service.Spec.ClusterIP); err != nil {
		return "", fmt.Errorf("the Service %s has no cluster IP", name)
	}
	return service.Spec.ClusterIP, nil
}

// isDaemonSetDeleted reports whether a DaemonSet is deleted or being deleted. An uninstall also deletes the
// agent's account and role, so a 401 or 403 counts as deleted too. Two such refusals in a row are required,
// because an API server that is starting may refuse wrongly.
func isDaemonSetDeleted(ctx context.Context, k *kubeapi.Client, daemonSet string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, uninstallCheckTimeout)
	defer cancel()
	for wasRefused := false; ; {
		o, err := k.Get(ctx, "/apis/apps/v1/namespaces/"+k.Namespace+"/daemonsets/"+url.PathEscape(daemonSet))
		if err == nil && o.StatusCode == http.StatusOK && o.Metadata.DeletionTimestamp == "" {
			// The pods of a namespace are deleted before its other objects.
			o, err = k.Get(ctx, "/api/v1/namespaces/"+k.Namespace)
			if err == nil && o.StatusCode == http.StatusForbidden { // the role need not allow this
				return false, nil
			}
		}
		isRefused := o.StatusCode == http.StatusUnauthorized || o.StatusCode == http.StatusForbidden
		switch {
		case err != nil:
		case o.StatusCode == http.StatusOK:
			return o.Metadata.DeletionTimestamp != "", nil
		case o.StatusCode == http.StatusNotFound, isRefused && wasRefused:
			return true, nil
		default:
			err = o.Refusal()
		}
		wasRefused = isRefused
		if !backoff.Sleep(ctx, uninstallCheckDelay) {
			return false, err
		}
	}
}
