package commands

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/nodecmd"
)

// completionTimeout leaves time for the program to start, so that Tab returns within a second if the server is silent.
const completionTimeout = 700 * time.Millisecond

// completionQuery is a command line in which one word is being typed.
type completionQuery struct {
	command *cobra.Command
	args    []string // the positional arguments before the word
	word    string
}

// completer returns the values for a position. They need not begin with the typed word.
type completer func(completionQuery) []string

func completeFixed(values ...string) completer {
	return func(completionQuery) []string { return values }
}

// completeInOrder has one completer for each positional argument, and offers nothing after the last.
func completeInOrder(positions ...completer) completer {
	return func(q completionQuery) []string {
		if len(q.args) >= len(positions) {
			return nil
		}
		return positions[len(q.args)](q)
	}
}

// addValueCompletion makes the arguments and flags of c and its subcommands complete to values.
func addValueCompletion(c *cobra.Command) {
	path := strings.TrimPrefix(c.CommandPath(), "flotilla ")
	if complete := chooseArgumentCompleter(path, c.Use); complete != nil {
		c.ValidArgsFunction = complete.run
	}
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if complete := chooseFlagCompleter(path, f); complete != nil {
			_ = c.RegisterFlagCompletionFunc(f.Name, complete.run) // fails only for an unknown flag, or a second time
		}
	})
	for _, sub := range c.Commands() {
		addValueCompletion(sub)
	}
}

// completableValue matches the values that need no quotes. Others are not offered, because they come from the
// server and go into a shell.
var completableValue = regexp.MustCompile(`^[\w@+=:,./-]+$`)

// run implements cobra.CompletionFunc.
func (complete completer) run(c *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(c.Context(), completionTimeout)
	defer cancel()
	c.SetContext(ctx)
	directive := cobra.ShellCompDirectiveNoFileComp
	var matches []string
	for _, value := range complete(completionQuery{c, args, word}) {
		if !strings.HasPrefix(value, word) || !completableValue.MatchString(value) {
			continue
		}
		matches = append(matches, value)
		if strings.HasSuffix(value, ":") || strings.HasSuffix(value, "@") { // a tag or a digest follows
			directive |= cobra.ShellCompDirectiveNoSpace
		}
	}
	slices.Sort(matches)
	return slices.Compact(matches), directive
}

// chooseArgumentCompleter returns nil for a command whose arguments are files.
func chooseArgumentCompleter(path, use string) completer {
	switch path {
	case "rm", "tag", "edge forecast":
		return completeImages
	case "inspect", "where", "rollback", "releases", "doctor":
		return completeInOrder(completeImages)
	case "images", "tags", "history", "space", "broken":
		return completeInOrder(completeRepositories)
	case "undelete", "quota set", "quota remove":
		return completeInOrder(completeWithoutTags(""))
	case "block add":
		return completeInOrder(completeWithoutTags("@"))
	case "edge list", "edge show", "edge set", "edge remove", "edge pause", "edge resume":
		return completeInOrder(completeSites)
	case "edge token remove":
		return completeInOrder(completeSiteTokens)
	case "user remove", "user rotate", "user update", "user block", "user unblock", "user revoke", "user release":
		return completeInOrder(completeAccounts(admin.UserAccount, admin.SSOAccount))
	case "robot remove", "robot rotate", "robot update", "robot revoke-old":
		return completeInOrder(completeAccounts(admin.RobotAccount))
	case "access check":
		return completeInOrder(completeAccounts(), completeFixed("pull", "push", "delete", "list"), completeRepositories)
	case "team add", "team remove", "team rules get", "team rules set":
		return completeInOrder(completeTeams)
	case "upstream set", "upstream remove", "upstream offline", "upstream online", "upstream take-over":
		return completeInOrder(completeUpstreams)
	case "sync set", "sync remove", "sync run":
		return completeInOrder(completeSyncs)
	case "webhook set", "webhook remove", "webhook test", "webhook replay":
		return completeInOrder(completeWebhooks)
	case "block remove":
		return completeInOrder(completeBlocks)
	case "drain", "remove":
		return completeInOrder(completeNodes)
	case "login", "logout":
		return completeInOrder(completeServers)
	case "settings set":
		return completeInOrder(completeFixed(nodecmd.ListMeshSettings()...), completeSettingValue)
	case "mirror config":
		return completeInOrder(completeFixed(strings.Split(strings.TrimPrefix(use, "config "), "|")...))
	case "backup", "restore", "bundle export", "bundle import", "bundle inspect", "bundle report", "config validate", "install":
		return nil
	}
	return completeFixed()
}

func completeSettingValue(q completionQuery) []string {
	switch q.args[0] {
	case "survive":
		return []string{admin.SurviveNode, admin.SurviveZone}
	case "main-zone":
		return completeZones(q)
	case "keep-untagged":
		return []string{"forever"}
	}
	return nil
}

// chooseFlagCompleter returns nil for a flag whose value may be a file.
func chooseFlagCompleter(path string, f *pflag.Flag) completer {
	if values := listFixedValues(f); values != nil && f.Value.Type() == "stringSlice" {
		return func(q completionQuery) []string {
			return cli.PrefixAll(q.word[:strings.LastIndexByte(q.word, ',')+1], values)
		}
	} else if values != nil {
		return completeFixed(values...)
	}
	switch name := f.Name; {
	case name == "server":
		return completeServers
	case name == "repo", name == "allow" && strings.HasPrefix(path, "edge "):
		return completeRepositories
	case name == "tag":
		return completeTagsOfRepoFlag
	case name == "site":
		return completeSites
	case name == "label", name == "set-label":
		return completeLabels
	case name == "zone":
		return completeZones
	case name == "account", name == "admin" && path == "team add":
		return completeAccounts()
	case name == "all" && path == "sync add":
		return completeUpstreams
	case name == "to", name == "before", name == "reason", f.Value.Type() == "int", f.Value.Type() == "duration":
		return completeFixed()
	}
	return nil
}

func listFixedValues(f *pflag.Flag) []string {
	switch f.Name {
	case "state":
		return admin.SiteStates()
	case "fail-on":
		return []string{admin.SeverityCritical, admin.SeverityWarning, admin.SeverityInfo}
	case "event":
		return []string{"tagged", "untagged", "deleted"}
	case "format":
		return []string{admin.FormatCloudEvents, admin.FormatDistribution}
	case "content-type":
		return []string{"application/json"}
	case "attachments":
		return []string{"signature", "attestation", "sbom", "provenance", "other", "none"}
	case "platform":
		return []string{"linux/amd64", "linux/arm64", "linux/arm/v7", "windows/amd64"}
	case "s3-encryption":
		return []string{"AES256", "aws:kms", "aws:kms:dsse"}
	case "s3-url-style":
		return []string{"path", "virtual", "auto"}
	case "scanner":
		return []string{"trivy", "grype"}
	case "keep-untagged":
		return []string{"forever"}
	case "log-level":
		return []string{"debug", "info", "warn", "error"}
	case "log-format":
		return []string{"text", "json"}
	}
	return f.Annotations[frame.ValuesAnnotation]
}
