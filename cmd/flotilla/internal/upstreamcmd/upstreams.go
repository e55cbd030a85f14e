package upstreamcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// UpstreamCommand builds the command "upstream".
func UpstreamCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "upstream",
		Short: "Manage the external registries that the mesh mirrors (proxy cache)",
		Long: `Manage the external registries that the mesh mirrors as a proxy cache. Their images are in
repositories named HOST/NAME, such as docker.io/library/alpine. Every node serves the
images that the mesh has; one node fetches a missing image for the whole mesh. Cached
images are also served while the upstream is unreachable, or after it has deleted them.

Upstreams are shared by all nodes. Run a node with --outside=false if it must not
connect to them.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(upstreamAddCommand(), upstreamSetCommand(), upstreamListCommand(), upstreamRemoveCommand(), upstreamOfflineCommand(), upstreamOnlineCommand(), upstreamTakeOverCommand(), upstreamAdmitCommand())
	return c
}

// maxUpstreamPasswordSize is large enough for the JSON key files of cloud providers.
const maxUpstreamPasswordSize = 16 << 10

// upstreamFlags are the flags of upstream add and upstream set.
type upstreamFlags struct {
	admin.Upstream
	caFile, certFile, keyFile string
	readsPassword             bool
}

func (u *upstreamFlags) add(c *cobra.Command) {
	f := c.Flags()
	f.StringVar(&u.URL, "url", "", "URL of the registry (default: https://HOST); http:// is required for plain HTTP")
	f.StringVar(&u.Prefix, "prefix", "", "path below which the registry at --url has the repositories, such as a Harbor project")
	f.StringVar(&u.certFile, "client-cert", "", "PEM file of a client certificate, for a registry that requires mutual TLS")
	f.StringVar(&u.keyFile, "client-key", "", "PEM file of the client certificate's private key, which is stored like the password")
	f.BoolVar(&u.ExpectLogin, "expect-login", false, "clients log in to the mesh for these images: do not warn that anonymous clients cannot pull them")
	f.IntVar(&u.CacheCopies, "cache-copies", 0, "number of nodes that cache each layer of a pulled image, up to 3 (default 1)")
	f.StringVar(&u.Username, "username", "", "user name at the registry (default: anonymous)")
	cli.AddFlagAlias(f, "user", "username")
	f.BoolVar(&u.readsPassword, "password-stdin", false, "read the password from standard input")
	f.StringVar(&u.Helper, "helper", "", "credential helper, such as ecr-login; the nodes run docker-credential-HELPER to get the credentials")
	f.StringSliceVar(&u.Allow, "allow", nil, "patterns of the repositories to mirror, without the host (default all)")
	f.StringSliceVar(&u.Deny, "deny", nil, "patterns of repositories to exclude, without the host")
	cli.AddDurationFlag(f, &u.MinAge, "min-age", 0, "how long the mesh must have known an image before a tag gets it, such as 3d; pulls by digest and first pulls do not wait")
	cli.AddDurationFlag(f, &u.CheckAfter, "check-after", time.Minute, "how long a tag is cached before it is checked again")
	f.StringVar(&u.caFile, "upstream-ca", "", "PEM file of CAs to trust for the registry, in addition to the system's")
	f.StringSliceVar(&u.Zones, "zone", nil, "zones whose nodes may connect to the registry (default all)")
	f.BoolVar(&u.Offline, "offline", false, "never contact the registry, and allow clients to push to its repositories")
}

// readFiles sets the certificates and the client key from the files that are named. The key may also be in
// the certificate's file.
func (u *upstreamFlags) readFiles() (err error) {
	if u.CA, err = frame.ReadCertificatesFlag("upstream-ca", u.caFile); err != nil {
		return err
	}
	if u.ClientCert, err = frame.ReadCertificatesFlag("client-cert", u.certFile); err != nil || u.keyFile+u.certFile == "" {
		return err
	}
	key, err := textfile.ReadPrivateKey(cmp.Or(u.keyFile, u.certFile))
	if err != nil && u.keyFile != "" {
		return cli.NewUsageError(fmt.Errorf("--client-key: %w", err))
	}
	u.ClientKey = string(key)
	return nil
}

// toEdit converts the flags that were given to c to the changes for an upstream.
func (u *upstreamFlags) toEdit(c *cobra.Command) (edit admin.UpstreamEdit, err error) {
	if err := u.readFiles(); err != nil {
		return edit, err
	}
	edit = admin.UpstreamEdit{
		URL: frame.IfGiven(c, "url", u.URL), Prefix: frame.IfGiven(c, "prefix", u.Prefix),
		Username: frame.IfGiven(c, "username", u.Username), Helper: frame.IfGiven(c, "helper", u.Helper),
		ClientCert: frame.IfGiven(c, "client-cert", u.ClientCert), CA: frame.IfGiven(c, "upstream-ca", u.CA),
		Allow: frame.ListIfGiven(c, "allow", u.Allow), Deny: frame.ListIfGiven(c, "deny", u.Deny), Zones: frame.ListIfGiven(c, "zone", u.Zones),
		ExpectLogin: frame.IfGiven(c, "expect-login", u.ExpectLogin), Offline: frame.IfGiven(c, "offline", u.Offline),
		CacheCopies: frame.IfGiven(c, "cache-copies", u.CacheCopies), CheckAfter: frame.IfGiven(c, "check-after", u.CheckAfter),
		MinAge: frame.IfGiven(c, "min-age", u.MinAge),
	}
	if u.ClientKey != "" {
		edit.ClientKey = &u.ClientKey
	}
	if u.readsPassword {
		edit.Password = &u.Password
		u.Password, err = readUpstreamPassword(c.InOrStdin())
	}
	return edit, err
}

func upstreamSetCommand() *cobra.Command {
	var flags upstreamFlags
	c := &cobra.Command{
		Use:   "set HOST",
		Short: "Change some settings of an upstream, and keep the others",
		Long: "Change some settings of an upstream.\n\n" + frame.EditHelp + `

The stored password and client key are kept. They are never sent to another server, so a
--url with another scheme or host needs them again. --username '' removes the password,
and --client-cert '' the key.`,
		Example: `  flotilla upstream set docker.io --password-stdin < password
  flotilla upstream set ghcr.io --allow 'acme/**' --deny ''`,
		Args: cli.OneArgument("host"),
	}
	flags.add(c)
	send := func(mesh *client.Client, ctx context.Context, host string, edit admin.UpstreamEdit) (admin.Applied, error) {
		if err := checkMinAgeSupported(ctx, mesh, edit); err != nil {
			return admin.Applied{}, err
		}
		return mesh.EditUpstream(ctx, host, edit)
	}
	return frame.Editor[admin.UpstreamEdit]{Read: flags.toEdit, Send: send}.BuildCommand(c)
}

func upstreamAddCommand() *cobra.Command {
	var r cli.Remote
	var flags upstreamFlags
	var asJSON bool
	var confirm cli.Confirmation
	c := &cobra.Command{
		Use:   "add HOST",
		Short: "Start mirroring a registry, or change its settings",
		Long: `Start mirroring a registry, or change its settings as flotilla upstream set does. HOST is
the registry's host as it appears in image references.

` + frame.AddHelp + `

The host '*' is a fallback to another mesh. It serves, under unchanged names, every
repository that this mesh does not hold and no other upstream covers. Clients can then
push only to repositories that already existed, and to names that --allow and --deny
exclude.`,
		Example: `  flotilla upstream add docker.io
  flotilla upstream add docker.io --username ann --password-stdin < password
  flotilla upstream add docker.io --url https://harbor.example --prefix hub
  flotilla upstream add ghcr.io --allow 'acme/**' --allow 'cilium/*'
  flotilla upstream add 1234.dkr.ecr.eu-west-1.amazonaws.com --helper ecr-login
  flotilla upstream add '*' --url https://registry.example --username shop --password-stdin < password`,
		Args: cli.OneArgument("host"),
		RunE: func(c *cobra.Command, args []string) error {
			if flags.keyFile != "" && flags.certFile == "" {
				return cli.NewUsageError(errors.New("--client-key needs --client-cert"))
			}
			edit, err := flags.toEdit(c)
			if err != nil {
				return err
			}
			if err := checkMinAgeSupported(c.Context(), r.Client(), edit); err != nil {
				return err
			}

			host := args[0]
			done, err := cli.Proposal[admin.UpstreamChange]{
				Preview: "The upstream " + host + " would be saved.",
				Send: func(mesh *client.Client) (admin.UpstreamChange, error) {
					return mesh.AddOrEditUpstream(c.Context(), host, edit)
				},
			}.Submit(c, confirm, asJSON)
			if err != nil {
				return err
			}
			return reportUpstreamChange(c, asJSON, done, "mirroring "+host+"; flotilla mirror config sets up clients")
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, cli.UnusedYesUsage)
	flags.add(c)
	return c
}

// readUpstreamPassword reads a password, which may be a key file with several lines.
func readUpstreamPassword(in io.Reader) (string, error) {
	b, err := io.ReadAll(io.LimitReader(in, maxUpstreamPasswordSize+1))
	if err != nil {
		return "", fmt.Errorf("read the password: %w", err)
	}

	decoded, err := textfile.Decode(b)
	if err != nil {
		return "", cli.NewUsageError(fmt.Errorf("--password-stdin: standard input %w", err))
	}

	text := strings.Trim(string(decoded), "\n")
	if text == "" || len(b) > maxUpstreamPasswordSize {
		return "", cli.NewUsageError(fmt.Errorf("--password-stdin: the password must have 1 to %d bytes", maxUpstreamPasswordSize))
	}
	return text, nil
}

// reportUpstreamChange prints the outcome and the warnings of a change to an upstream, and returns an error
// unless every live node has applied it. Unlike cli.ReportChange, it prints text on standard output, as released
// versions do.
func reportUpstreamChange(c *cobra.Command, asJSON bool, done admin.UpstreamChange, text string) error {
	err := cli.PrintResult(c, asJSON, done, func(out io.Writer, _ admin.UpstreamChange) error {
		_, err := fmt.Fprintln(out, text)
		return err
	})
	return cmp.Or(err, cli.WarnAndCheckPropagation(c, done.Warnings, done.Everywhere))
}

func upstreamRemoveCommand() *cobra.Command {
	return frame.Remover[admin.UpstreamChange]{
		Noun: "upstream",
		Send: (*client.Client).RemoveUpstream,
		Report: func(c *cobra.Command, asJSON bool, done admin.UpstreamChange, host string) error {
			return reportUpstreamChange(c, asJSON, done, "stopped mirroring "+host)
		},
	}.BuildCommand(&cobra.Command{Use: "remove HOST", Short: "Stop mirroring a registry; cached images are still served", Args: cli.OneArgument("host")})
}

func upstreamListCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "list",
		Short: "List the upstreams and their state",
		Long: `List the upstreams. Each row shows the node that coordinates the requests, the last
response, the pulls that remain in the rate limit, and the bytes downloaded today (UTC).
The command fails (exit code 1) if an upstream that is not offline is unreachable,
refuses the credentials, or has a stored password that cannot be read. The command does not
contact the upstreams: their state is that of the last pull or sync. A second table
shows the tags that wait for a minimum age.`,
	}
	return frame.ReportCommand(c, (*client.Client).Upstreams, printUpstreams, func(list admin.UpstreamList) error {
		cli.PrintWarnings(c, append(cli.DescribeUnreadablePasswords(list), cli.DescribeUnexpectedLogins(list)...))
		return checkUpstreamsReachable(list)
	})
}

// checkUpstreamsReachable returns an error if an active upstream is not reachable.
func checkUpstreamsReachable(list admin.UpstreamList) error {
	var unreachable []string
	for _, u := range list.Upstreams {
		if !u.Reachable && !u.Offline && !u.Removed {
			unreachable = append(unreachable, u.Host)
		}
	}
	if len(unreachable) > 0 {
		return errors.New("not reachable: " + strings.Join(unreachable, ", "))
	}
	return nil
}

func printUpstreams(out io.Writer, list admin.UpstreamList) error {
	if len(list.Upstreams) == 0 {
		_, err := fmt.Fprintln(out, "no upstreams")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "HOST\tACCOUNT\tCOORDINATING NODE\tREACHABLE\tLAST RESPONSE\tRATE LIMIT LEFT\tDOWNLOADED TODAY")
	for _, u := range list.Upstreams {
		reachable := "yes"
		answer := "-"
		left := "-"
		switch {
		case u.Removed:
			reachable = "removed"
		case u.Adopting:
			reachable = "being taken over"
		case u.TakenOver:
			reachable = "taken over"
		case u.Offline:
			reachable = "offline"
		case u.PasswordUnreadable:
			reachable = "no (password unreadable)"
		case !u.Reachable:
			reachable = "no"
		case u.At.IsZero():
			reachable = "not contacted yet"
		}
		if !u.At.IsZero() && !u.PasswordUnreadable { // Answer is then not the upstream's
			answer = fmt.Sprintf("%s, %s ago", cmp.Or(u.Answer, "none"), time.Since(u.At).Round(time.Second))
		}
		if u.At.IsZero() && !u.PasswordUnreadable && u.Answer != "" { // the reason why there is no answer
			answer = u.Answer
		}
		if u.PullsLeft != nil {
			left = fmt.Sprint(*u.PullsLeft)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", u.Host, cmp.Or(u.Username, u.Helper, "-"), cmp.Or(u.Coordinator, "-"), reachable, answer, left, cli.FormatSize(u.BytesToday))
	}
	return cmp.Or(w.Flush(), printWaitingTags(out, list))
}
