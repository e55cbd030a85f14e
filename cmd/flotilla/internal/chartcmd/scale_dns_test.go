package chartcmd

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
)

// clusterDNS maps names in one namespace of the domain "k8s.test." to addresses.
type clusterDNS map[string][]string

func (clusterDNS) LookupCNAME(_ context.Context, host string) (string, error) {
	return host + ".k8s.test.", nil
}

func (d clusterDNS) LookupHost(_ context.Context, host string) ([]string, error) {
	name, isQualified := strings.CutSuffix(host, ".ns.svc.k8s.test.")
	if addrs := d[name]; isQualified && len(addrs) > 0 {
		return slices.Clone(addrs), nil
	}
	_, isFailing := d[name]
	return nil, &net.DNSError{Name: host, IsNotFound: isQualified && !isFailing}
}

func TestScaleFindsPods(t *testing.T) {
	for _, row := range []struct {
		name                   string
		dns                    clusterDNS
		isAbsent, hasOnlyFirst bool
	}{
		{"before the first install", clusterDNS{}, true, true},
		{"all pods pending", clusterDNS{"set": {"s"}}, false, true},
		{"DNS fails", clusterDNS{"peers": nil}, false, false},
		{"the first two run", clusterDNS{"peers": {"a", "b"}, "set-0.peers": {"a"}, "set-1.peers": {"b"}}, false, true},
		{"two run, one of them surplus", clusterDNS{"peers": {"b", "c"}, "set-1.peers": {"b"}, "set-2.peers": {"c"}}, false, false},
	} {
		h := headlessService{statefulSet: "set", dns: row.dns}
		_, _ = h.resolve(t.Context(), "peers.ns.svc")
		if isAbsent, hasOnlyFirst := h.isStatefulSetAbsent(t.Context()), h.hasOnlyFirstNPods(t.Context(), 2); isAbsent != row.isAbsent || hasOnlyFirst != row.hasOnlyFirst {
			t.Errorf("%s: absent %t, only the first pods %t", row.name, isAbsent, hasOnlyFirst)
		}
	}
}
