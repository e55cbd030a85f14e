package setupcmd

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/setup"
)

// InitCommand returns the command init.
func InitCommand() *cobra.Command {
	var r setup.Request
	var asJSON bool
	c := &cobra.Command{
		Use:   "init [REGISTRY NODE...]",
		Short: "Prepare a mesh with TLS and an administrator: write one file for each node",
		Long: `Prepare a mesh on your workstation, without a network. The command makes the mesh's
secret, an administrator, a CA and a certificate for all names. It writes one
file for each node, which you copy to its machine for flotilla install.

REGISTRY is the host in the names of images, with a port unless that is 443. A NODE is
[NAME=]HOST[@ZONE], where HOST is the DNS name or IP address of its machine.

Keep the directory, and keep it secret. Later runs there add or remove nodes, or renew
the certificate. They replace no secret.`,
		Example: `  flotilla init registry.example hq-1.example hq-2.example hq-3.example
  flotilla init registry.example a{1,2}.example@berlin b{1,2}.example@lisbon --witness w.example
  flotilla init 192.0.2.1:5000 a=192.0.2.1 b=192.0.2.2 c=192.0.2.3
  flotilla init --add hq-4.example
  flotilla init --renew`,
		Args: cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 {
				r.Registry = args[0]
				r.Nodes = args[1:]
			}
			r.Dir = filepath.Clean(r.Dir)
			result, err := setup.Update(r, time.Now())
			if err != nil {
				return err
			}

			cli.PrintWarnings(c, result.Warnings)
			return cli.PrintResult(c, asJSON, result, func(out io.Writer, result setup.Result) error {
				_, err := io.WriteString(out, describeUpdate(r.Dir, result))
				return err
			})
		},
	}

	f := c.Flags()
	f.StringVar(&r.Dir, "dir", ".", "directory for the mesh's secrets and the files of its nodes")
	f.StringVar(&r.Admin, "admin", "", "name of the first administrator (default: admin)")
	f.StringSliceVar(&r.Witnesses, "witness", nil, "tie-breaker node in a third location, which votes but gets no share of the blobs")
	f.StringSliceVar(&r.Add, "add", nil, "nodes to add to the directory")
	f.StringSliceVar(&r.Remove, "remove", nil, "names of nodes to remove from the directory, after they have left the mesh")
	f.BoolVar(&r.Renews, "renew", false, "issue the certificate again, for a year")
	f.StringSliceVar(&r.TLSNames, "tls-name", nil, "further names or addresses for the certificate; replaces those of earlier runs")
	f.StringVar(&r.CertFile, "tls-cert", "", "PEM file of your own certificate, with its intermediates")
	f.StringVar(&r.KeyFile, "tls-key", "", "PEM file of that certificate's private key")
	f.StringVar(&r.CAFile, "tls-ca", "", "PEM file of that certificate's CA, unless it is a public one")
	cli.AddJSONFlag(c, &asJSON)
	return c
}

// describeUpdate says what has changed in dir, and which commands come next.
func describeUpdate(dir string, r setup.Result) string {
	summary := fmt.Sprintf("%s has %s, and a certificate until %s.\n", r.Registry, cli.Pluralize(len(r.Nodes), "node"), r.Expires.Format(time.DateOnly))
	if len(r.Written) == 0 {
		return summary + "Nothing has changed.\n"
	}

	var b strings.Builder
	fmt.Fprintf(&b, "%sWrote %s.\n", summary, strings.Join(r.Written, ", "))

	b.WriteString("\nCopy each file to its machine:\n")
	for _, n := range r.Nodes {
		host := n.Host
		if strings.Contains(host, ":") {
			host = "[" + host + "]"
		}
		fmt.Fprintf(&b, "  scp %s %s\n", quotePath(dir, n.FileName()), cli.QuoteForShell("root@"+host+":"))
	}
	b.WriteString("\nOn each machine, as root, with the package installed:\n  flotilla install --start ./*.flotilla\n")

	if r.IsNew {
		b.WriteString(describeFirstLogin(dir, r))
	}
	return b.String()
}

func describeFirstLogin(dir string, r setup.Result) string {
	var b strings.Builder
	b.WriteString("\nWhen all nodes run, log in here:\n")

	account := "--username " + cli.QuoteForShell(r.Admin) + " --password-stdin <" + quotePath(dir, setup.PasswordFile)
	server := cli.QuoteForShell("https://" + r.Registry)
	if r.HasAuthority {
		authority := quotePath(dir, setup.AuthorityFile)
		server += " --ca " + authority
		fmt.Fprintf(&b, "  sudo install -D -m 0644 %s %s\n", authority, cli.QuoteForShell("/etc/docker/certs.d/"+r.Registry+"/ca.crt"))
	}
	fmt.Fprintf(&b, "  docker login %s %s\n", cli.QuoteForShell(r.Registry), account)
	fmt.Fprintf(&b, "  flotilla login %s %s\n", server, account)

	b.WriteString("\nKeep the directory, and keep it secret: it gives full control of the mesh.\n")
	return b.String()
}

func quotePath(dir, name string) string { return cli.QuoteForShell(filepath.Join(dir, name)) }
