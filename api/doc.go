// Package api serves the public port: the registry API, the admin API and the web pages. It is
// the only package that knows the HTTP statuses and headers of the distribution specification,
// and it stores nothing itself. Repositories, tags and manifests come from package metadata. Blob
// content goes through the interfaces Blobs and Uploads, which both a single disk and the whole
// mesh implement.
//
// The prefixes of the files are layers. From the bottom up, they are the core, whose files have no such prefix,
// then registry, admin and page. A file uses only what its own layer and those below define. The exceptions are
// New and the route table, which join the layers. layers_test.go checks this rule.
//
// The core begins with the server and its parts, for which package apitest has fakes:
//
//	api.go                 the server and its configuration
//	dependencies.go        the interfaces of blobs, uploads, the mirror and the sites
//	dependencies_admin.go  the interfaces of the features, and of the admin API's operations
//	dependencies_logbooks.go  the interface of the logbooks of sites
//	document.go            the entrance to internal/document, for other packages
//
// Every request passes through these files, in this order:
//
//	routes.go           the route table, and the wrapper for request IDs, logging and errors
//	client_address.go   the client's address behind a trusted proxy
//	deadlines.go        idle timeouts and byte counts for request and response bodies
//	outcomes.go         how pushes and pulls end, with package internal/outcome
//	namespace.go        mapping the requested name and the ns parameter to a repository
//	namespace_takeover.go  the names of a registry that the mesh has taken over
//	admission.go        weighs requests against the memory, with package internal/admission
//	access.go           authentication and authorization middleware, built on package auth
//	cache_control.go    which responses a cache may store
//	dry_run.go          changes that are checked, but not committed
//	input.go            decoding bodies, and refusing unknown fields and parameters
//	query_switch.go     boolean query parameters
//	query_page.go       the query parameters that select a page of a list
//	errors.go           the only mapping from errors to HTTP statuses
//	audit.go            the audit log
//	audit_operations.go the name and the parameters of each request's operation
//	audit_trail.go      the entries that the mesh keeps, from the commits of settings
//	audit_read.go       the route that lists those entries
//
// The rest of the core is what the layers share, and the routes for sites and probes:
//
//	publish.go          the one path on which requests set tags and store manifests
//	publish_confirm.go  its checks that images are complete, and in two zones
//	immutable.go        protection of immutable and listed tags, and their content, from deletion
//	blocks.go           refusals of blocked images
//	image_findings.go   the findings in descriptions of images, and in lists of tags
//	site_names.go       who may see the names of sites
//	sites.go            enrolment, polls, reports and downloads of the sites that follow this mesh
//	site_manifests.go   many manifests in one response, for such a site
//	health.go           probes, metrics, status and extension discovery
//
// The registry API:
//
//	registry_manifests.go        getting, pushing and deleting manifests
//	registry_delta_bases.go      which blobs a client may have a delta from
//	registry_blobs.go            getting and deleting blobs
//	registry_blob_ranges.go      what a request wants of a blob, such as its ranges
//	registry_blob_pending.go     the headers of a blob whose first byte takes long
//	registry_uploads.go          blob uploads and mounts
//	registry_lists.go            lists of tags, repositories and referrers
//	registry_push.go             the order of a push: store the content, then commit the metadata
//	registry_push_check.go       what would refuse a push, for flotilla doctor
//	registry_push_existing.go    whether a client may skip the upload of a blob
//	registry_mirror.go           requests for repositories of upstreams
//	registry_location_header.go  the Location header
//
// The admin API, whose JSON types are in package admin:
//
//	admin.go            members, garbage collection and scrubbing
//	admin_backup.go     backup, and restore of a mesh or of one repository
//	admin_transfers.go  long requests outlast their connections, with package internal/transfer
//	admin_bucket.go     the bucket and its saves
//	admin_bundles.go    export and import of bundles, and their keys
//	admin_accounts.go   accounts and tokens
//	admin_teams.go      teams, and the access check
//	admin_document.go   the routes of the configuration document
//	admin_images.go     lists of images and tags, the history, and retagging
//	admin_inspect.go    the description of an image, and downloads of its files
//	admin_where.go      locating and prefetching an image
//	admin_failover.go   taking over from a lost zone
//	admin_broken.go     images that cannot be pulled, and moving their tags back
//	admin_diagnostics.go  the archive for a bug report, and the probe of proxies
//	admin_blocks.go     listing, adding and removing blocks of images
//	admin_secrets.go    a change of the mesh's secret, and what is open after a theft
//	admin_machines.go   what the machines of Kubernetes clusters run
//	admin_findings.go   what to scan, and the search for vulnerabilities
//	admin_tag_batch.go  setting several tags at once
//	admin_releases.go   releases, rollbacks, and what a resume switches
//	admin_promote.go    copying an image to another repository
//	admin_promote_plan.go  finds the platforms and attachments that go with it
//	admin_promote_lookup.go  asks the source for many of them at once
//	admin_space.go      bytes and untagged images of repositories
//	admin_quotas.go     quotas, and their checks in a push
//	admin_signing.go    who has signed an image, and which tags lack a signature
//	admin_deletions.go  deleting many tags and images at once
//	admin_undelete.go   undoing deletions
//	admin_retention.go  what the retention rules remove, and its confirmation
//	admin_edge_status.go  how a site follows its centre
//	admin_pins.go       pins
//	admin_pins_check.go whether the images of a list exist, before it is pinned
//	admin_site_losses.go  which sites lose which tags by a change
//	admin_site_forecast.go  what images will take on the links of sites
//	admin_sites.go      sites, their tokens and their pins
//	admin_logbooks.go   the logbooks of sites
//	admin_site_trust.go the centre's names, URL and authorities for its sites
//	admin_syncs.go      syncs
//	admin_webhooks.go   webhooks
//	admin_edits.go      changes of single fields of upstreams, syncs and webhooks, and replays
//	admin_upstreams.go  upstreams
//	admin_registries.go the hosts for which clients use the mesh, and the probe that proves it
//	admin_takeover.go   taking an upstream over, and setting it offline
//	admin_zones.go      the survival goal and the main zone
//
// The web pages, which package web renders:
//
//	page_routes.go      page routes, the home page, the pins page and error pages
//	page_login.go       login and logout
//	page_sso.go         login through the identity provider, and passwords for docker
//	page_forms.go       what pages with forms share: the session, refusals, and secrets shown once
//	page_forms_once.go  the guard that keeps every form from acting twice, with package internal/once
//	page_account.go     the page of one's own account
//	page_teams.go       the pages of teams, and the forms for their rules
//	page_robots.go      the page of a robot, and the forms that add, rotate and remove one
//	page_access_check.go  the access check on the pages
//	page_lists.go       the lists of repositories and of tags, and their orders
//	page_search.go      what the search field accepts
//	page_images.go      the page of an image
//	page_history.go     the activity page, and the form that prefetches
//	page_tag_previews.go  what setting, promoting or deleting a tag would do
//	page_tag_forms.go   the forms that then do it
//	page_releases.go    the page of releases, and the preview and form of a rollback or an undo
//	page_rollout_forms.go  the previews and forms that pause, resume and recall a rollout
//	page_site_choice.go  the sites that such a pause or resume is for
//	page_deleted.go     the deleted tags and images of a repository, and the form that restores them
//	page_mesh.go        the access and upstreams pages
//	page_fleet.go       the rollouts and sites on the home page
//	page_sites.go       the list of sites, the page of one, and the rollout of an image
//	page_site_logbook.go  the logbook on a site's page
//	page_vulnerabilities.go  the search for a vulnerability or a package
//	page_space.go       space, quotas and untagged images
//	page_retention.go   the retention rules, and the tags that they remove
//	page_webhooks.go    the page of webhooks
//	page_blocks.go      the page of blocked images
//	page_audit.go       the page of the audit trail
//
// A handler validates its input with package oci before it reads or writes anything. It
// returns an error instead of writing an error response.
//
// Handlers trust no header that claims to come from another node, because nodes use a
// separate port.
//
// # Headers for the commands and for other meshes
//
// Answers to GET /images have the header Flotilla-Mesh-Id, and Flotilla-Public-Url and Flotilla-Registry-Name if those
// flags are set, even for clients that may list nothing. Commands use them to tell whether two hosts are the same mesh.
//
// GET /v2/_catalog?pattern=PATTERN adds the header Flotilla-Cached-Only. It is true if the mesh mirrors these names and
// lists only those that it has cached. The parameter does not filter the list.
//
// # Helpers for handlers
//
// Read a request's JSON with unmarshalBody, which refuses unknown fields. To offer a dry run, list the operation in
// checkDryRunSupported. To change only the named fields of an entry, use an edit type of admin/edits.go with
// settings.Edit, or with decodeEntry and settings.Add. A response that is not only for auditors names sites only if
// maySeeSiteNames allows it. A web page that changes something uses pageWithForms; submitOnce gives a repeated form its
// first response.
//
// # Extending it
//
// A route for sites needs requireSite, and its name in isOpenToSites, because all others refuse a site's
// credential. A route that sets tags calls publish, and gets a row in publish_test.go. A page needs a
// route in page_routes.go and a template in package web. Every route, page and form gets a row in
// rights_test.go, which says who may use it.
package api
