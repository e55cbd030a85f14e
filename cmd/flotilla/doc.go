// Command flotilla runs and manages the nodes of a flotilla mesh, a decentralised
// container registry. It turns flags and environment variables into a node.Config, or
// into calls of package api/client. A few commands work on local files.
//
// The commands are in the packages below internal:
//
//	commands     the tree of commands, exit codes, completion and man pages; start here
//	setupcmd     init and install
//	servecmd     serve and config validate
//	nodecmd      dev, status, settings, drain, remove and recover
//	imagecmd     images, tags, inspect, rm, retention, gc, space, quota and webhook
//	fleetcmd     edge, pin, releases, rollback, block, broken and where
//	accesscmd    user, robot, team, policy, apply, audit and secret
//	upstreamcmd  upstream, sync and machines
//	archivecmd   backup, restore and bundle
//	mirrorcmd    mirror, and the credential provider
//	chartcmd     scale, and the jobs of the chart
//	doctor       doctor
//	scan         scan
//
// Package cli has what all commands share, and the saved logins. Package frame has what several topics share,
// and buildinfo has the version. The tests that run the program are in e2e.
package main
