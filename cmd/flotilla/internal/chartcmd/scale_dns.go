package chartcmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// resolver is the part of net.Resolver that finds pods.
type resolver interface {
	LookupHost(ctx context.Context, host string) ([]string, error)
	LookupCNAME(ctx context.Context, host string) (string, error)
}

// headlessService finds the pods of a StatefulSet in the cluster's DNS. A failed lookup never counts as
// proof that a pod is absent; only "no such host" does.
type headlessService struct {
	statefulSet string
	dns         resolver
	host        string // the Service's name, once resolve has completed it
}

// resolve returns the addresses of the Service with the name host. It first appends the cluster's domain to a
// name of the form NAME.NAMESPACE.svc. Otherwise the lookup of a missing Service would fall through to the
// machine's search domains, where a wildcard record could send the operator's token to another host.
func (h *headlessService) resolve(ctx context.Context, host string) ([]string, error) {
	if h.host == "" {
		if strings.HasSuffix(host, ".svc") {
			const apiServer = "kubernetes.default.svc"
			full, err := h.dns.LookupCNAME(ctx, apiServer)
			if err != nil {
				return nil, fmt.Errorf("find the cluster's DNS domain: %w", err)
			}
			domain, ok := strings.CutPrefix(full, apiServer+".")
			if !ok {
				return nil, fmt.Errorf("find the cluster's DNS domain: %s is an alias of %s", apiServer, full)
			}
			host += "." + domain
		}
		h.host = host
	}
	return h.dns.LookupHost(ctx, h.host)
}

// isStatefulSetAbsent reports whether DNS shows that the StatefulSet is not installed. The headless Service
// also has no DNS record while all pods are pending, so the ordinary Service, which has the StatefulSet's
// name, must be missing too.
func (h *headlessService) isStatefulSetAbsent(ctx context.Context) bool {
	_, domain, ok := strings.Cut(h.host, ".")
	if !ok {
		return false
	}
	for _, host := range []string{h.host, h.statefulSet + "." + domain} {
		if _, err := h.dns.LookupHost(ctx, host); !isNoSuchHost(err) {
			return false
		}
	}
	return true
}

// hasOnlyFirstNPods reports whether every address of the Service belongs to one of the first n pods.
func (h *headlessService) hasOnlyFirstNPods(ctx context.Context, n int) bool {
	if h.host == "" {
		return false
	}
	others, err := h.dns.LookupHost(ctx, h.host)
	if err != nil {
		return isNoSuchHost(err)
	}
	for i := 0; i < n && len(others) > 0; i++ {
		own, _ := h.dns.LookupHost(ctx, fmt.Sprintf("%s-%d.%s", h.statefulSet, i, h.host)) // a failure leaves the address in others
		others = slices.DeleteFunc(others, func(addr string) bool { return slices.Contains(own, addr) })
	}
	return len(others) == 0
}

func isNoSuchHost(err error) bool {
	var dns *net.DNSError
	return errors.As(err, &dns) && dns.IsNotFound
}
