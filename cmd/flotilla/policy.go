package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/textfile"
)

func policyCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "policy",
		Short: "Show or replace the access policy",
		Args:  noArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(policyGetCommand("Print the access policy in the format of flotilla policy apply"),
		policyApplyCommand("Replace the access policy: who may do what, immutable tags, limits"))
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
		Long: `Replace the access policy of the mesh with a document. The document is the whole
policy: what it does not allow is denied. It is checked before anything changes,
and applies on every live node when the command returns. The command prints what
changes; with --dry-run it changes nothing. The file - is standard input.

The first line of a document from "flotilla policy get" names its revision. If the
policy has changed since, the document is refused, so that no change is lost.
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
      wrongPasswords: 10            # per second and address; behind a proxy all clients share one
      uploads: 64                   # blobs and manifests that an account uploads at once
    upstreams:                      # all of them; without this section they stay as they are
      - host: docker.io             # also url, helper, deny, checkAfter, ca, zones, offline
        username: ann               # its password stays, unless password is here
        allow: ["library/*"]`,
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
	c.Flags().StringVarP(&file, "file", "f", "", "access policy, in YAML or JSON")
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
	var asJSON bool
	c := &cobra.Command{
		Use:   "get",
		Short: short,
		Long: `Print the access policy in the format of flotilla policy apply. The first line holds
the revision, which lets apply detect a concurrent change. --json omits that line.`,
		RunE: func(c *cobra.Command, _ []string) error {
			text, err := r.client().Policy(c.Context())
			if err != nil {
				return err
			}
			if !asJSON {
				_, err := c.OutOrStdout().Write(text)
				return err
			}
			policy, err := auth.ParseDocument(text)
			if err != nil {
				return err
			}
			return json.NewEncoder(c.OutOrStdout()).Encode(policy)
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	return c
}

func tokenCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "token",
		Short: "Revoke the tokens issued to clients",
		Args:  noArguments,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(revokeTokensCommand("revoke-all", "Revoke all issued tokens; clients with a stored password log in again automatically"))
	return c
}

func revokeTokensCommand(name, short string) *cobra.Command {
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
