// Package cli has what all commands share: the connection to a node, flags, output and confirmation. It
// also has the commands that write the saved logins, so that no other package knows that file.
//
//	arguments.go         checks of positional arguments
//	confirm.go           --yes, --dry-run and the prompt
//	docker_config.go     the format and the place of docker's saved logins
//	external_layers.go   the warning of layers that clients fetch from elsewhere
//	errors.go            errors that decide the exit code, or are already logged
//	flag_alias.go        second names of flags
//	flag_data.go         --data, which warns of a second directory
//	flag_duration.go     duration flags that accept days
//	flag_environment.go  settings from environment variables
//	flag_images.go       --images, a file of image names, and --attachments
//	flag_logging.go      log level and format
//	format.go            times and lists of names as text
//	help.go              the connection flags in --help
//	input.go             passwords and pipes on standard input
//	local_node.go        the address and secret of the node on this machine
//	login.go             login and logout
//	output.go            results, confirmations and warnings, and shared formatting
//	output_json.go       JSON output, which adds the standard fields to those of the admin API
//	password.go          user passwd
//	proposal.go          dry runs at the node, and the question before a change takes something away
//	token_exchange.go    token exchange
//	remote.go            connection flags and credentials; builds the API client
//	remote_hints.go      advice that is added to connection errors
//	remote_progress.go   progress that a node reports for a long request
//	remote_upstreams.go  the host of an upstream in arguments and flags
//	remote_warnings.go   warnings that a node sends with a response
//	saved_logins.go      the file of saved logins
//	suggest.go           "did you mean" for mistyped commands and settings
//	suggested_command.go commands that are printed for the user to paste
//	target.go            the choice of server and login, with their sources
//	terminal_*.go        whether a command was typed, or is in a script
//	transport.go         the HTTP transport of a command
//	user_*.go            switching from root to the node's user
//	whoami.go            whoami and logins
package cli
