package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/textfile"
)

func upstreamCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "upstream",
		Short: "Manage the outside registries that the mesh mirrors",
		Long: `Manage the outside registries that the mesh mirrors. Their images are in
repositories called HOST/NAME, such as docker.io/library/alpine. Each node serves what
the mesh has of them; what it lacks, one node fetches for all. What the mesh has is
served also while the registry cannot be reached, or has it no more.

Upstreams are the same on every node. Nodes that may not ask registries outside
the mesh run with --outside=false.`,
		Args: noArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(upstreamAddCommand(), upstreamListCommand(), upstreamRemoveCommand())
	return c
}

// maxUpstreamPasswordSize is large enough for the JSON key files of cloud providers.
const maxUpstreamPasswordSize = 16 << 10

func upstreamAddCommand() *cobra.Command {
	var r remote
	var u admin.Upstream
	var authorities string
	var stdin, asJSON bool
	c := &cobra.Command{
		Use:   "add HOST",
		Short: "Mirror a registry, or change how it is mirrored",
		Long: `Mirror a registry, by the host that references to images have for it, or change how
it is mirrored: the flags say all of it anew, but for a password, which stays as long
as --username and --url do.

Repeat --offline to keep an upstream offline. Without it, the registry's tags replace
those that were pushed here, and a sync with --prune removes those that it lacks.

The host '*' is another mesh that has, under the same names, all that this one does not
hold itself and no other upstream has. Clients can push only to what this mesh had
before, and to names that --allow and --deny leave out.`,
		Example: `  flotilla upstream add docker.io
  flotilla upstream add docker.io --username ann --password-stdin < password
  flotilla upstream add ghcr.io --allow 'acme/**' --allow 'cilium/*'
  flotilla upstream add 1234.dkr.ecr.eu-west-1.amazonaws.com --helper ecr-login
  flotilla upstream add '*' --url https://registry.example --username shop --password-stdin < password`,
		Args: oneArgument("host"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			u.Host = args[0]
			if authorities != "" {
				pem, err := textfile.ReadCertificates(authorities)
				if err != nil {
					return usageError{fmt.Errorf("--upstream-ca: %w", err)}
				}
				u.CA = string(pem)
			}
			if stdin {
				if u.Password, err = readUpstreamPassword(c.InOrStdin()); err != nil {
					return err
				}
			}
			done, err := r.client().AddUpstream(c.Context(), u)
			if err != nil {
				return err
			}
			return reportUpstreamChange(c, asJSON, done, "mirroring "+u.Host+"; flotilla mirror config sets up clients")
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	f := c.Flags()
	f.StringVar(&u.URL, "url", "", "where the registry is (default https://HOST); say http:// for one without TLS")
	f.StringVar(&u.Username, "username", "", "the account that the mesh uses there (default none)")
	f.BoolVar(&stdin, "password-stdin", false, "read its password from standard input")
	f.StringVar(&u.Helper, "helper", "", "have docker-credential-HELPER at the nodes say the account, such as ecr-login")
	f.StringSliceVar(&u.Allow, "allow", nil, "patterns of the repositories that are mirrored, without the host (default all)")
	f.StringSliceVar(&u.Deny, "deny", nil, "patterns of repositories that are not")
	f.DurationVar(&u.CheckAfter, "check-after", time.Minute, "how old the registry's answer about a tag may be")
	f.StringVar(&authorities, "upstream-ca", "", "PEM file of authorities that the registry's certificate may be of, beside the system's")
	f.StringSliceVar(&u.Zones, "zone", nil, "zones whose nodes may ask the registry (default all)")
	f.BoolVar(&u.Offline, "offline", false, "ask nothing outside, and let clients push to its names")
	return c
}

// readUpstreamPassword reads a password, which may be a key file with several lines.
func readUpstreamPassword(in io.Reader) (string, error) {
	b, err := io.ReadAll(io.LimitReader(in, maxUpstreamPasswordSize+1))
	text := strings.Trim(string(textfile.Decode(b)), "\n")
	switch {
	case err != nil:
		return "", fmt.Errorf("read the password: %w", err)
	case text == "" || len(b) > maxUpstreamPasswordSize:
		return "", usageError{fmt.Errorf("--password-stdin: want 1 to %d bytes", maxUpstreamPasswordSize)}
	}
	return text, nil
}

func reportUpstreamChange(c *cobra.Command, asJSON bool, done admin.UpstreamChange, message string) error {
	err := printResult(c, asJSON, done, func(out io.Writer, _ admin.UpstreamChange) error {
		_, err := fmt.Fprintln(out, message)
		return err
	})
	if err != nil {
		return err
	}
	printNotes(c, "note: ", done.Warnings)
	return checkAppliedEverywhere(done.Everywhere)
}

func upstreamRemoveCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "remove HOST",
		Short: "Ask a registry no more; what the mesh has of it stays, and is served",
		Args:  oneArgument("host"),
		RunE: func(c *cobra.Command, args []string) error {
			done, err := r.client().RemoveUpstream(c.Context(), args[0])
			if err != nil {
				return err
			}
			return reportUpstreamChange(c, asJSON, done, "not mirroring "+args[0]+" any more")
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
}

func upstreamListCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "list",
		Short: "List the upstreams, and how they answer",
		Long: `List the upstreams: the node that asks each for all others, how it last answered, how
many pulls it says are left, and the bytes that came from it today (UTC). The command
fails (exit code 1) unless each that is asked can be reached and lets the mesh in.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			list, err := r.client().Upstreams(c.Context())
			if err != nil {
				return err
			}
			if err := printResult(c, asJSON, list, printUpstreams); err != nil {
				return err
			}
			return checkUpstreamsReachable(list)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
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
	fmt.Fprintln(w, "HOST\tACCOUNT\tASKED BY\tREACHABLE\tLAST ANSWER\tPULLS LEFT\tTODAY")
	for _, u := range list.Upstreams {
		reachable, answer, left := "yes", "-", "-"
		switch {
		case u.Removed:
			reachable = "removed"
		case u.Offline:
			reachable = "offline"
		case !u.Reachable:
			reachable = "no"
		case u.At.IsZero():
			reachable = "not asked yet"
		}
		if !u.At.IsZero() {
			answer = fmt.Sprintf("%s, %s ago", cmp.Or(u.Answer, "none"), time.Since(u.At).Round(time.Second))
		}
		if u.PullsLeft != nil {
			left = fmt.Sprint(*u.PullsLeft)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", u.Host, cmp.Or(u.Username, u.Helper, "-"), cmp.Or(u.Coordinator, "-"), reachable, answer, left, formatSize(u.BytesToday))
	}
	return w.Flush()
}
