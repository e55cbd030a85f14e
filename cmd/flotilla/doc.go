// Command flotilla runs and manages the nodes of a flotilla mesh, a decentralised
// container registry. Flags and environment become a node.Config, or requests to a
// node's public port. A few commands work on local files.
//
//	main.go           the list of commands, and exit codes; begin here
//	remote.go         requests to a node, with the secret or an account
//	warnings.go       what a node warns of
//	remote_hints.go   what to do about a connection that failed
//	print.go          output for people, and as JSON
//	days.go           durations in days
//
//	serve.go          serve, with every flag of a node
//	run.go            a node's process: signals and crashes
//	logging.go        the format and level of its log
//	settings.go       settings from a file; environment.go those from variables
//	config.go         config validate
//	dev.go            a mesh on one machine
//	status.go         status
//	meshsettings.go   settings of the whole mesh
//	members.go        drain and remove
//
//	imagename.go      names of images on the command line
//	imagehost.go      whether the host in such a name is this mesh
//	images.go         images, tags, history and tag
//	rm.go             rm: what goes with an image, and in which order
//	where.go          where; wherewait.go waits until a zone has an image
//	pins.go           pin
//	gc.go             gc
//
//	login.go          login and logout
//	accounts.go       user and robot
//	policy.go         policy and token
//
//	upstreams.go      upstream
//	syncs.go          sync
//	mirror.go         mirror config; package runtimeconfig has the clients' files
//
//	archive.go        backup and restore; transfer.go shows their progress
//	recover.go        recover; owner_*.go run it as the owner of the data folder
//
//	bench.go          the flags of package bench
//	version.go        version
//	manual.go         man pages
//	completion.go     completion for shells
package main
