// Command flotilla runs and manages the nodes of a flotilla mesh, a decentralised
// container registry. It turns flags and environment variables into a node.Config, or
// into calls of package api/client. A few commands work on local files.
//
// Package internal/cli has what all commands share, and the saved logins. Five groups of commands have
// packages beside it: servecmd, archivecmd, mirrorcmd, chartcmd and doctor. Tests that run the program are here.
//
//	main.go               the list of commands, and exit codes; start here
//	frames.go             what the list, status, set and remove commands of all settings share
//
//	dev.go                dev: several nodes in one process
//	dev_sites.go          dev --sites: the centre's account, and the enrolment of the sites
//	status.go             status
//	status_zones.go       the table of zones in status
//	mesh_settings.go      settings: those that all nodes share
//	switchover.go         settings set main-zone: waits for the votes to move
//	members.go            drain and remove
//	secrets.go            secret
//
//	image_name.go         parsing of image references
//	image_host.go         the check that a reference's host is this mesh
//	images.go             images, tags, history and tag
//	inspect.go            inspect, and downloads of attachments
//	inspect_output.go     the text that inspect prints
//	inspect_findings.go   the vulnerabilities that inspect and tags print
//	verify.go             verify
//	undelete.go           undelete
//	rm.go                 rm: its arguments, the preview and the deletion
//	rm_output.go          the texts of rm
//	rm_sequential.go      rm in a mesh with members of an earlier release
//	retention.go          retention status and confirm
//	broken.go             broken: images that cannot be pulled, and moving their tags back
//	audit.go              audit
//	releases.go           releases, and the rows of every change of a release
//	rollback.go           rollback
//	history_undo.go       the commands that history offers for an undo
//	edge_resume.go        edge resume
//	blocks.go             block
//	blocks_fallback.go    what block add says that sites get instead, or lack
//	machines.go           machines
//	vulnerabilities.go    vulnerabilities
//	edge_status.go        edge status
//	where.go              where
//	where_wait.go         where --zone, --wait and --fetch
//	where_sites.go        where --site
//	webhooks.go           webhook
//	pins.go               pin
//	site_losses.go        what a change takes from sites
//	pins_sites.go         pin --site
//	edge.go               edge add, token, set, remove and resume
//	edge_list.go          edge list and show
//	edge_cost.go          what updates have taken on the links, for several commands
//	edge_forecast.go      edge forecast
//	edge_trust.go         edge trust
//	gc.go                 gc
//	space.go              space, and the untagged images in the output of gc
//	quotas.go             quota
//	tag_promote.go        tag, for a tag in another repository
//
//	accounts.go           user and robot
//	accounts_revoke.go    user revoke
//	accounts_block.go     user block, unblock and release
//	teams.go              team
//	teams_rules.go        team rules
//	access.go             access check
//	policy.go             policy and token
//	document.go           apply, get and schema: the configuration document
//
//	upstreams.go          upstream
//	upstreams_takeover.go upstream take-over, offline and online
//	syncs.go              sync
//
//	recover.go            recover
//
//	bench.go              bench: the flags for package bench
//	version.go            version
//	manual.go             man pages
//	completion.go         shell completion: the scripts
//	completion_values.go  what each argument and flag completes to
//	completion_names.go   the names that completion fetches from the mesh
package main
