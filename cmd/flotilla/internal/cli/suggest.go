package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/internal/spelling"
)

// subcommandSynonyms maps verbs of other programs to flotilla's subcommands, for suggestions. A key
// that starts with the parent command applies only there, and takes precedence.
var subcommandSynonyms = map[string]string{"passwd": "rotate", "password": "rotate", "rm": "remove", "delete": "remove", "ls": "list", "create": "add", "new": "add", "start": "serve", "run": "serve",
	"show": "get", "update": "set", "edit": "set", "set": "apply", "revoke": "revoke-all", "user password": "passwd", "robot revoke": "revoke-old"}

// rootSynonyms does the same for top-level commands, where remove applies to nodes and not to
// images.
var rootSynonyms = map[string]string{"ls": "images", "list": "images", "repo": "images", "repos": "images", "image": "images", "catalog": "images",
	"delete": "rm", "rmi": "rm", "untag": "rm", "members": "status", "nodes": "status", "node": "status", "ps": "status", "info": "status", "health": "status",
	"start": "serve", "run": "serve", "join": "serve", "setup": "init", "bootstrap": "init", "up": "dev", "passwd": "user passwd", "log": "history", "find": "where", "search": "images",
	"promote": "tag", "copy": "tag", "retag": "tag", "site": "edge", "sites": "edge list", "fleet": "edge list", "enrol": "edge add", "enroll": "edge add",
	"pause": "edge pause", "resume": "edge resume", "forecast": "edge forecast", "rollout": "where", "prefetch": "pin add", "unpin": "pin remove",
	"recall": "block add --rollback", "unblock": "block remove", "revert": "rollback", "undo": "history", "migrate": "sync add --all",
	"import": "bundle import", "export": "bundle export", "zone": "status", "zones": "status", "prune": "gc", "rules": "get",
	"account": "user", "accounts": "user list", "context": "logins", "contexts": "logins", "switch": "login", "use": "login", "auth": "whoami"}

// misplacedCommands maps a subcommand that users expect to the command that does its job, which is elsewhere.
var misplacedCommands = map[string]string{
	"settings get": "settings", "settings list": "settings", "settings show": "settings",
	"mirror add": "upstream add", "mirror list": "upstream list", "mirror set": "upstream set", "mirror remove": "upstream remove",
	"retention add": "apply", "retention set": "apply", "retention list": "retention status",
	"config get": "get", "config show": "get", "config set": "settings set", "config apply": "apply",
	"pin set": "pin add", "pin update": "pin add", "team set": "team add", "team update": "team add", "user set": "user update", "robot set": "robot update",
	"edge releases": "releases", "edge rollback": "rollback", "edge get": "edge show",
}

// unknownCommandError returns a usage error that suggests the closest subcommand of c.
func unknownCommandError(c *cobra.Command, name string) error {
	if meant, ok := misplacedCommands[c.Name()+" "+NormalizeKeyword(name)]; ok {
		return NewUsageError(fmt.Errorf("unknown command %q; did you mean \"flotilla %s\"?", name, meant))
	}
	if c.HasParent() {
		return suggestSubcommandError(c, name, subcommandSynonyms)
	}
	if verb := NormalizeKeyword(name); verb == "push" || verb == "pull" {
		return NewUsageError(fmt.Errorf("unknown command %q; images are pushed and pulled with docker, podman or another client", name))
	}
	return suggestSubcommandError(c, name, rootSynonyms)
}

func suggestSubcommandError(c *cobra.Command, name string, synonyms map[string]string) error {
	var known []string
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() {
			known = append(known, sub.Name())
		}
	}
	meant := spelling.Closest(name, known)
	verb := NormalizeKeyword(name)
	other := cmp.Or(synonyms[c.Name()+" "+verb], synonyms[verb])
	if first, _, _ := strings.Cut(other, " "); slices.Contains(known, first) {
		meant = other
	}
	if meant == "" {
		return NewUsageError(fmt.Errorf("unknown command %q; %s --help lists the commands", name, c.CommandPath()))
	}
	return NewUsageError(fmt.Errorf("unknown command %q; did you mean \"%s %s\"?", name, c.CommandPath(), meant))
}

// ExplainFlagError marks a mistake in the flags as a usage error. After an unknown command it reports that instead,
// because the flags were meant for it.
func ExplainFlagError(c *cobra.Command, err error) error {
	if c.HasAvailableSubCommands() && c.Flags().NArg() > 0 {
		return unknownCommandError(c, c.Flags().Arg(0))
	}
	return NewUsageError(err)
}
