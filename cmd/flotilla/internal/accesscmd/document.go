package accesscmd

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

const applyHelp = `Apply a configuration document. To change the configuration, edit the current one:

    flotilla get --all >mesh.yaml
    $EDITOR mesh.yaml
    flotilla apply -f mesh.yaml

The sections are rules, addUpRules, anonymous, immutable and limits, which form the
access policy, and accounts, robots, teams, login, trust, tokenServer, upstreams, syncs,
pins, sitePins, retention, quotas, signers, require, scanning, webhooks, bucket and settings.
A section that is present replaces the current one completely; an omitted section is not
changed. "pins: []" removes all pins, whereas "pins:" alone keeps them, with a warning.

The document is validated first, and is then applied completely or not at all. The
command prints the changes; a second run makes none. With --dry-run it changes nothing.
If stored entries are removed or replaced, or edge sites lose tags, it names them, and
on a terminal asks first.

Secrets can be references, {file: PATH} or {env: NAME}, which this command resolves.
A relative path starts at the document's directory. An omitted secret is kept.

The first line of a document from flotilla get holds its revision. If a section has
changed since, a document that would change it is refused, so that no change is lost.

    accounts:
      - {name: ann, admin: true, passwordFrom: {file: ann.password}}
    robots:
      - {name: ci, secretFrom: {env: CI_SECRET}, expires: 2030-01-31}
    rules:                          # the first rule that matches account and repository decides
      - who: [ci]                   # names, patterns, group:NAME, team:NAME; "*" is every account
        repositories: ["team-a/**"] # * matches within a path component, ** any number of components
        allow: [pull, push, list]   # also delete; for "**" also admin, and audit (read-only)
    addUpRules: false               # true: all matching rules count, and allow: [] overrides them
    teams:                          # see flotilla team
      - {name: shop, admins: [ann, "group:shop-leads"]}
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
      - {host: docker.io, username: ann, passwordFrom: {file: hub.token}, allow: ["library/*"]}
    syncs:
      - {repo: docker.io/library/alpine, tags: ["3.*"]}
    pins:
      - {zone: lisbon, repo: "base/**"}
    retention:                      # see flotilla retention
      - {repositories: ["team-a/**"], tags: ["pr-*"], newest: 5, for: 14d}
    settings:                       # an omitted setting is not changed
      copies: 3                     # also survive, mainZone, keepUntagged

flotilla schema describes every field.`

// ApplyCommand builds the command "apply".
func ApplyCommand(short string) *cobra.Command {
	var r cli.Remote
	var file string
	var opts client.ApplyOptions
	var asJSON, yes bool
	c := &cobra.Command{
		Use:   "apply -f FILE",
		Short: short,
		Long:  applyHelp,
		RunE: func(c *cobra.Command, _ []string) error {
			document, err := loadDocument(c, file)
			if err != nil {
				return err
			}
			if err := confirmDocumentLosses(c, r.Client(), document, opts, yes); err != nil {
				return err
			}
			done, err := r.Client().ApplyDocument(c.Context(), document, opts)
			if err != nil {
				return err
			}
			return frame.ReportApplied(c, asJSON, done, opts.DryRun)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVarP(&file, "file", "f", "", "document in YAML or JSON; - reads standard input")
	c.Flags().BoolVar(&opts.DryRun, "dry-run", false, "print what would change, and change nothing")
	c.Flags().BoolVar(&yes, "yes", false, cli.LossesYesUsage)
	c.Flags().IntVar(&opts.AcceptedMissing, "accept-missing", 0, "the number of saved blobs that may be missing when the mesh moves or leaves its bucket")
	c.Flags().IntVar(&opts.ConfirmedDeletions, "confirm-deletions", 0, "the number of tags that new retention rules remove; required for more than a tenth of all tags")
	return c
}

// confirmDocumentLosses names the tags that sites lose by a document. On a terminal, it also shows the changes and asks,
// if they take anything away. Without one it goes on, because scripts need not give --yes.
func confirmDocumentLosses(c *cobra.Command, mesh *client.Client, document []byte, opts client.ApplyOptions, isConfirmed bool) error {
	confirm := cli.Confirmation{Yes: isConfirmed, DryRun: opts.DryRun}
	hasLosses := false
	if confirm.PrepareQuestion(c) {
		opts.DryRun = true
		preview, err := mesh.ApplyDocument(c.Context(), document, opts)
		if err != nil {
			return err
		}
		hasLosses = removesEntries(preview.Changes) || slices.ContainsFunc(preview.Warnings, admin.IsLossWarning)
		if hasLosses {
			fmt.Fprint(c.ErrOrStderr(), preview.Changes)
			cli.PreviewWarnings(c, preview.Warnings)
		}
	}
	sitesLoseTags, err := frame.ReportSiteLossesOfDocument(c, mesh, document, confirm.DryRun || confirm.MayAsk(c))
	if err == nil && confirm.MayAsk(c) && (hasLosses || sitesLoseTags) {
		return cli.ConfirmOnTerminal(c)
	}
	return err
}

// removesEntries reports whether changes remove or replace a stored entry. The section settings does not count,
// because it changes only what the document names.
func removesEntries(changes string) bool {
	for line := range strings.Lines(changes) {
		if strings.HasPrefix(line, "- ") && !strings.HasPrefix(line, "- setting: ") {
			return true
		}
	}
	return false
}

func loadDocument(c *cobra.Command, file string) ([]byte, error) {
	switch file {
	case "":
		return nil, cli.NewUsageError(errors.New("-f FILE is required; -f - reads standard input"))
	case "-":
		return settings.Load(c.InOrStdin(), ".")
	}
	return settings.LoadFile(file)
}

// partialDocumentNote follows the revision in a document that lacks sections. Scripts copy and restore that
// document, so it must not replace the accounts.
const partialDocumentNote = "# These are the access policy and the upstreams. flotilla get --all prints all sections.\n"

// GetCommand builds the command "get".
func GetCommand(short string) *cobra.Command {
	var r cli.Remote
	var all, asJSON bool
	c := &cobra.Command{
		Use:   "get",
		Short: short,
		Long: `Print the configuration in the format of flotilla apply: the access policy and the
upstreams, and with --all every other section, such as accounts, pins and settings.

Secrets are never printed; applying the document keeps them. The first line holds the
revision, which lets apply detect a concurrent change.

--json omits that line, and without --all prints only the access policy.`,
		RunE: func(c *cobra.Command, _ []string) error {
			text, err := r.Client().Policy(c.Context(), all)
			switch {
			case err != nil:
				return err
			case asJSON:
				return printDocumentAsJSON(c.OutOrStdout(), text, all)
			case !all && c.Parent() == c.Root():
				text = bytes.Replace(text, []byte("\n"), []byte("\n"+partialDocumentNote), 1)
			}
			_, err = c.OutOrStdout().Write(text)
			return err
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&all, "all", false, "include all sections")
	return c
}

func printDocumentAsJSON(out io.Writer, text []byte, allSections bool) error {
	if !allSections {
		policy, err := auth.ParseDocument(text)
		if err != nil {
			return err
		}
		return json.NewEncoder(out).Encode(policy.WithAllFields())
	}

	var document any
	if err := yaml.Unmarshal(text, &document); err != nil {
		return err
	}
	return json.NewEncoder(out).Encode(document)
}

// SchemaCommand builds the command "schema".
func SchemaCommand() *cobra.Command {
	var isOpenAPI bool
	c := &cobra.Command{
		Use:   "schema",
		Short: "Print the JSON Schema of the configuration document, for editors",
		Long: `Print the JSON Schema of the configuration document. Editors use it to complete and check
the document. Save it beside the document, and add this comment to the document:

  # yaml-language-server: $schema=mesh.schema.json

With --openapi, print the OpenAPI description of the admin API instead.`,
		RunE: func(c *cobra.Command, _ []string) error {
			describe := api.DocumentSchema
			if isOpenAPI {
				describe = openapi.Document
			}
			schema, err := describe()
			if err == nil {
				_, err = c.OutOrStdout().Write(schema)
			}
			return err
		},
	}
	c.Flags().BoolVar(&isOpenAPI, "openapi", false, "print the OpenAPI description of the admin API")
	c.Flags().Bool("json", false, "no effect: the schema is always JSON")
	return c
}
