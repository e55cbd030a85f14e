// Command flotilla runs and manages the nodes of a flotilla mesh, a decentralised
// container registry. It turns flags and environment variables into a node.Config, or
// into calls of package api/client. A few commands work on local files.
//
//	main.go               the list of commands, and exit codes; start here
//	arguments.go          checks of positional arguments
//	suggest.go            "did you mean" for mistyped commands and settings
//	output.go             results, confirmations and warnings, and shared formatting
//	output_json.go        JSON output, which adds the standard fields to those of the admin API
//	frames.go             what the list, status and remove commands of all settings share
//	confirm.go            --yes, --dry-run and the prompt
//	flag_alias.go         second names of flags
//	duration_flag.go      duration flags that accept days
//	data_flag.go          --data, which refuses a second directory
//	user_*.go             switching from root to the node's user
//	remote.go             connection flags and credentials; builds the API client
//	remote_hints.go       advice that is added to connection errors
//	remote_progress.go    progress that a node reports for a long request
//	remote_warnings.go    warnings that a node sends with a response
//	temporary_file.go     a copy of a pipe, for archives that are read in any order
//
//	serve.go              serve, with every flag of a node
//	serve_settings.go     settings from a YAML file, and unknown settings
//	serve_environment.go  settings from environment variables
//	serve_values.go       the forms that a setting's value may have
//	serve_logging.go      log level and format
//	serve_process.go      signals, panics, Go's garbage collector and its memory limit
//	serve_systemd.go      readiness and status for systemd
//	config_validate.go    config validate
//	config_validate_unit.go  checks from the view of the systemd service
//	dev.go                dev: several nodes in one process
//	status.go             status
//	status_zones.go       the table of zones in status
//	mesh_settings.go      settings: those that all nodes share
//	switchover.go         settings set main-zone: waits for the votes to move
//	members.go            drain and remove
//	scale.go              scale: drains the surplus nodes of a StatefulSet
//	scale_dns.go          finds the pods of that StatefulSet in the cluster's DNS
//
//	image_name.go         parsing of image references
//	image_host.go         the check that a reference's host is this mesh
//	images.go             images, tags, history and tag
//	inspect.go            inspect, and downloads of attachments
//	inspect_output.go     the text that inspect prints
//	rm.go                 rm: its arguments, the preview and the deletion
//	rm_output.go          the texts of rm
//	rm_sequential.go      rm in a mesh with members of an earlier release
//	retention.go          retention status and confirm
//	broken.go             broken: images that cannot be pulled, and moving their tags back
//	edge_status.go        edge status
//	where.go              where
//	where_wait.go         where --zone, --wait and --fetch
//	where_sites.go        where --site
//	webhooks.go           webhook
//	pins.go               pin
//	pins_sites.go         pin --site
//	edge.go               edge add, token, set, remove and resume
//	edge_list.go          edge list and show
//	gc.go                 gc
//	space.go              space, and the untagged images in the output of gc
//	quotas.go             quota
//	tag_promote.go        tag, for a tag in another repository
//
//	login.go              login, logout, and the file of saved logins
//	accounts.go           user and robot
//	accounts_revoke.go    user revoke
//	password.go           user passwd
//	teams.go              team
//	teams_rules.go        team rules
//	access.go             access check
//	policy.go             policy and token
//	document.go           apply, get and schema: the configuration document
//
//	upstreams.go          upstream
//	upstreams_takeover.go upstream take-over, offline and online
//	syncs.go              sync
//	mirror_config.go      mirror config; package runtimeconfig writes the files
//	mirror_nodes.go       the nodes that mirror config names, and their URLs
//	mirror_agent.go       mirror agent: the flags for package mirroragent
//
//	backup.go             backup: to a file, standard output or a directory
//	restore.go            restore of a whole backup
//	restore_repository.go restore --repo
//	backup_output.go      what a backup holds and lacks, for both commands
//	backup_progress.go    their progress bar
//	recover.go            recover
//
//	bundle.go             bundle, with its subcommands key, trust and inventory
//	bundle_export.go      bundle export
//	bundle_import.go      bundle import of a signed bundle
//	bundle_unsigned.go    bundle import --unsigned
//	bundle_inspect.go     bundle inspect
//	bundle_archive.go     opens the folder, file or pipe that they read; their progress bar
//
//	chart.go              chart: the commands for the jobs of the Helm chart
//	chart_secrets.go      chart create-secrets
//	chart_check.go        chart check-push, for helm test
//
//	bench.go              bench: the flags for package bench
//	version.go            version
//	manual.go             man pages
//	completion.go         shell completion
package main
