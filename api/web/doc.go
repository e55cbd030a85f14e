// Package web renders the registry's web pages. It handles HTML and browser security headers, and
// knows nothing about routing, access control or the mesh. Package api collects the data that a
// client may see, and passes it in as one of the View types.
//
//	web.go         template rendering, response headers and static files
//	view.go        the data of each page
//	view_sites.go  the data of the pages about edge sites
//	view_logbook.go  the chart and the releases of a site's logbook
//	navigation.go  the sections of the header, and their pages
//	view_rollout.go  the bars of a rollout
//	view_preview.go  the data of the page that asks before a change
//	view_space.go  the data of the pages about space and quotas
//	view_retention.go  the data of the page about retention
//	view_waiting.go  the waiting tags on the page of upstreams
//	view_hooks.go  the data of the page of webhooks
//	view_releases.go  the data of the page of releases
//	view_blocks.go the data of the page of blocks
//	view_findings.go  the data of the page of vulnerabilities, and the limits of lists of findings
//	view_audit.go  the data of the page of the audit trail
//	view_sso.go    the data of single sign-on on the account page
//	view_accounts.go  the data of the pages about accounts, and of the outcome of a form
//	view_teams.go  the data of the pages about teams and robots
//	zone_map.go    the diagram of zones and their traffic
//	view_image.go  the orders of lists, and the files and attachments of an image
//	format.go      formatting of sizes, counts and durations
//	*.html         one template per page; frame.html is the shared layout
//	style.css      styles, with all light and dark colours defined at the top
//	page.js        optional conveniences such as copy buttons; every page works without it
//
// Text from clients, manifests and operators reaches a page only through html/template, which
// escapes it. The content security policy forbids inline scripts and styles, so templates must not
// contain any.
package web
