package runtimeconfig

import (
	"fmt"
	"strings"
)

// renderMirrorSets returns the objects from which OpenShift generates registries.conf on its machines: one for
// pulls by digest, and one for pulls by tag.
func renderMirrorSets(s Setup) ([]Fragment, error) {
	if s.Username != "" {
		return nil, fmt.Errorf("--username: OpenShift takes logins from the secret pull-secret in openshift-config, so add one for %s there", s.Nodes[0].Host)
	}
	if err := s.checkNodesFitImageNames(); err != nil {
		return nil, err
	}
	var entries strings.Builder
	for _, registry := range s.Registries {
		if registry == "*" {
			return nil, errNoWildcard
		}
		fmt.Fprintf(&entries, "- source: %s\n  mirrors:\n", quoteString(registry))
		for _, node := range s.Nodes {
			fmt.Fprintf(&entries, "    - %s\n", quoteString(node.Host+s.meshPath(registry)))
		}
		if !s.hasFallback(registry) {
			entries.WriteString("  mirrorSourcePolicy: NeverContactSource\n")
		}
	}
	renderSet := func(reference string) string {
		return fmt.Sprintf("apiVersion: config.openshift.io/v1\nkind: Image%[1]sMirrorSet\nmetadata:\n  name: flotilla\nspec:\n  image%[1]sMirrors:\n%[2]s",
			reference, indentLines(entries.String(), 4))
	}
	return []Fragment{{text: renderSet("Digest") + "---\n" + renderSet("Tag")}}, nil
}

// inspectOpenShift names the settings of the nodes that a mirror set cannot express.
func (in *inspection) inspectOpenShift() {
	for _, node := range in.Nodes {
		if node.Scheme == "http" {
			in.warnf("add %s to spec.registrySources.insecureRegistries of image.config.openshift.io/cluster", node.Host)
		} else if in.hasCA(node) {
			in.warnf("add %s under the key %s to the ConfigMap that spec.additionalTrustedCA of image.config.openshift.io/cluster names",
				in.CAFile, strings.Replace(node.Host, ":", "..", 1))
		}
	}
}
