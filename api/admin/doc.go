// Package admin defines the JSON types of the admin API, whose routes begin with
// /flotilla/v1/. The server and its clients share these types. The package imports
// only the packages oci and sitelist, so a client that uses it links neither Raft nor a storage engine.
//
//	status.go     the status of the mesh, its members, voters and transfers
//	status_verdict.go  how warnings decide the health
//	links.go      broken links, and the losses that pushes survive
//	outage.go     members that are down, explained as one cause
//	removed_nodes.go  the nodes that a failover has removed
//	traffic.go    traffic between zones
//	storage.go    garbage collection, restore and the state hash
//	diagnostics.go  the probe of proxies, and the archive for a bug report
//	audit.go      the entries of the audit trail
//	backup.go     the entries and the report of a backup, and the restore of one repository
//	bucket.go     the bucket and its saves
//	bundles.go    bundles, inventories and signing keys
//	accounts.go   accounts, and the result of applying a configuration document
//	accounts_blocked.go  blocked and released names, and what a name leaves behind
//	teams.go      teams, and the access check
//	document.go   accounts, robots and mesh settings in a configuration document
//	token_server.go  the external token server in a configuration document
//	trust.go      issuers whose tokens are the passwords of robots
//	login.go      the identity provider through which people log in
//	images.go     repositories, tags and their history
//	inspect.go    the description of one image, with its config and attachments
//	deletions.go  deleting many tags and images at once
//	retention.go  retention rules, and why a tag stays
//	where.go      which nodes hold an image
//	space.go      bytes and untagged images of repositories, and the format of sizes and counts
//	quotas.go     quotas and their usage
//	signing.go    signers, and the rules that require their signatures
//	promotion.go  copying an image to another repository
//	failover.go   taking over from a lost zone
//	broken.go     images that cannot be pulled
//	blocks.go     blocked images
//	secrets.go    a change of the mesh's secret, and what is open after a theft
//	machines.go   the machines of a Kubernetes cluster, and the images that they run
//	findings.go   what to scan, and the vulnerabilities of images with their places
//	findings_text.go  the same in words, for commands and pages
//	findings_image.go  the findings of one image in words, and as one list
//	edge_status.go  how a site follows its centre
//	pins.go       images that a zone always holds
//	site_losses.go  which sites lose which tags by a change
//	name_list.go  lists of image names, for pins and bundles
//	sites.go      sites that follow the mesh, their tokens and their pins
//	releases.go   releases, rollbacks, and the rows of what they change
//	rollout.go    how far an image has come at the sites
//	cost.go       what updates take on the links of sites, and why layers cross whole
//	logbook.go    what sites have served, run and downloaded in the past
//	forecast.go   what new images will take there
//	site_versions.go what a site serves, and when it follows a change
//	site_overview.go the sites of sites, and those that serve a withdrawn image
//	site_runs.go  whether sites run an image, and which run a blocked one
//	site_trust.go what sites are told about their centre
//	upstreams.go  mirrored registries
//	upstreams_waiting.go  tags that wait for a minimum age
//	syncs.go      scheduled copies from upstreams
//	webhooks.go   webhooks and their progress
//	edits.go      changes of single fields of upstreams, syncs, webhooks, pins and teams
//	quote.go      quoting text for a shell or a terminal
//	text.go       shortening the texts of a response
//
// A time.Duration is encoded as a number of nanoseconds. Released JSON field names
// never change. A node of an older version omits the fields that it does not know.
package admin
