package servecmd

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// flagGroup is a section of the help of serve.
type flagGroup struct {
	title string
	names string // of the flags, separated by spaces
}

func listFlagGroups() []flagGroup {
	return []flagGroup{
		{"The node", "name data config apply"},
		{"Clients", "listen tls-cert tls-key tls-client-ca htpasswd public-url direct-login trusted-proxies registry-name web tag-reads"},
		{"Creating or joining a mesh", "join expect secret-file advertise peer-listen gossip-listen replicas copies open allow-sparse"},
		{"Zones and links", "zone failure-domain voter outside deltas zone-rate"},
		{"As a site of a centre", "edge-of edge-token-file edge-name edge-ca"},
		{"Disk and repair", "weight capacity volume-size cache-size min-free repair-rate scrub-rate out-after"},
		{"Logs and metrics", "log-level log-format audit-log audit-pulls metrics-listen"},
		{"Stopping, upgrades and recovery", "stop-delay stop-timeout feature-level managed recover found ignore-stray"},
	}
}

// printGroupedUsage prints the flags of c by topic, and at the end those that no group names.
func printGroupedUsage(c *cobra.Command) error {
	c.Printf("Usage:\n  %s\n", c.UseLine())

	var grouped []string
	for _, group := range listFlagGroups() {
		flags := new(pflag.FlagSet) // keeps the order of its flags
		for name := range strings.FieldsSeq(group.names) {
			flags.AddFlag(c.Flags().Lookup(name))
			grouped = append(grouped, name)
		}
		c.Printf("\n%s:\n%s", group.title, flags.FlagUsages())
	}

	others := new(pflag.FlagSet)
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(grouped, f.Name) {
			others.AddFlag(f)
		}
	})
	c.Printf("\nOther flags:\n%s", others.FlagUsages())
	return nil
}
