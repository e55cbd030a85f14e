package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/textfile"
)

func policyCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "policy",
		Short: "Show or change the access policy and other mesh-wide configuration",
		Args:  noArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(policyGetCommand("Print the access policy in the format of flotilla policy apply"),
		policyApplyCommand("Apply a document with the access policy, upstreams, syncs or pins"))
	return c
}

// maxPolicySize bounds the file that apply reads. Nodes refuse larger ones.
const maxPolicySize = 256 << 10

func policyApplyCommand(short string) *cobra.Command {
	var r remote
	var file string
	var dryRun, asJSON bool
	c := &cobra.Command{
		Use:   "apply -f FILE",
		Short: short,
		Long: `Apply a configuration document. It has up to four sections: the access policy (rules,
anonymous, immutable and limits together), upstreams, syncs and pins. A section that is
present replaces the current one completely; an omitted section is not changed.
"pins: []" removes all pins, and the document "{}" clears the access policy. The access
policy denies whatever it does not allow.

The document is validated first, and is then applied completely or not at all. The
command prints the changes. With --dry-run it changes nothing.

The first line of a document from flotilla policy get holds its revision. If the
configuration has changed since, the document is refused, so that no change is lost.
Without that line, the document replaces any revision.

    rules:                          # the first rule that matches account and repository decides
      - who: [ci]                   # account names; "*" is every account
        repositories: ["team-a/**"] # * matches within a path component, ** any number of components
        allow: [pull, push, list]   # also delete, admin
    anonymous:
      pull: ["public/**"]           # for anyone, without an account
    immutable:
      - repositories: ["release/**"]
        tags: ["v*"]
        except: ["*-rc*"]
    limits:
      accountRequests: 200          # per second and account
      addressRequests: 100          # per second and address, for clients without an account
      wrongPasswords: 10            # per second and address; behind a proxy, see serve --trusted-proxies
      uploads: 64                   # concurrent blob and manifest uploads per account
    upstreams:
      - host: docker.io             # also url, helper, deny, checkAfter, ca, zones, offline
        username: ann               # an omitted password is kept, unless username or url changes
        allow: ["library/*"]
    syncs:
      - repo: docker.io/library/alpine
        tags: ["3.*"]               # also platforms, every, prune
    pins:
      - zone: ship
        repo: "base/**"             # also tag`,
		RunE: func(c *cobra.Command, _ []string) error {
			if file == "" {
				return usageError{errors.New("-f FILE is required; -f - reads standard input")}
			}
			document, err := readPolicyFile(c, file)
			if err != nil {
				return err
			}
			done, err := r.client().ApplyPolicy(c.Context(), document, dryRun)
			if err != nil {
				return err
			}
			if err := printResult(c, asJSON, done, printApplied); err != nil {
				return err
			}
			printNotes(c, "warning: ", done.Warnings)
			if dryRun {
				fmt.Fprintln(c.ErrOrStderr(), "no changes made: this was a dry run")
			}
			return checkAppliedEverywhere(done.Everywhere)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.Flags().StringVarP(&file, "file", "f", "", "document in YAML or JSON; - reads standard input")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "print what would change, and change nothing")
	return c
}

func printApplied(out io.Writer, done admin.Applied) error {
	_, err := io.WriteString(out, cmp.Or(done.Changes, "nothing changes\n"))
	return err
}

func readPolicyFile(c *cobra.Command, file string) ([]byte, error) {
	in := c.InOrStdin()
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, maxPolicySize+1))
	if err == nil && len(b) > maxPolicySize {
		err = fmt.Errorf("%s is larger than %d KiB", file, maxPolicySize>>10)
	}
	return textfile.Decode(b), err
}

func policyGetCommand(short string) *cobra.Command {
	var r remote
	var all, asJSON bool
	c := &cobra.Command{
		Use:   "get",
		Short: short,
		Long: `Print the access policy and the upstreams in the format of flotilla policy apply. With
--all, the syncs and pins are included too. The first line holds the revision, which
lets apply detect a concurrent change.

--json omits that line, and without --all prints only the access policy.`,
		RunE: func(c *cobra.Command, _ []string) error {
			text, err := r.client().Policy(c.Context(), all)
			if err != nil {
				return err
			}
			if !asJSON {
				_, err := c.OutOrStdout().Write(text)
				return err
			}
			var document any
			if all {
				err = yaml.Unmarshal(text, &document)
			} else {
				document, err = auth.ParseDocument(text)
			}
			if err != nil {
				return err
			}
			return json.NewEncoder(c.OutOrStdout()).Encode(document)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&all, "all", false, "include the syncs and pins")
	return c
}

func tokenCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "token",
		Short: "Revoke the tokens issued to clients",
		Args:  noArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(revokeAllTokensCommand("revoke-all", "Revoke all issued tokens; clients with a stored password log in again automatically"))
	return c
}

func revokeAllTokensCommand(name, short string) *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   name,
		Short: short,
		Long: `Revoke all tokens that the registry has issued, and end all web sessions.
Clients with a stored password log in again automatically.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			done, err := r.client().RevokeTokens(c.Context())
			if err != nil {
				return err
			}
			return reportDone(c, asJSON, done)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
}
