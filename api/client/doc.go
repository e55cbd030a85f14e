// Package client is a Go client for the admin API of a flotilla mesh, the routes under
// /flotilla/v1. The flotilla command uses it for all its requests. Images themselves are
// pushed and pulled with any OCI client; [Pusher] serves the import of archives.
//
// Create a [Client] with the URL of any node; all nodes serve the same API. Requests and
// responses are the types of package admin. The package links neither Raft nor a database.
//
// A refusal by the node is an [*Error]. The client never retries: a 503 or 429 may
// succeed later, and [StatusCode] tells them apart from permanent errors. Backups, restores,
// bundles and pushed blobs go on after a broken connection, if the node still runs them.
//
// Methods that change a setting of the mesh return a result with the field Everywhere.
// If it is false, the change is committed, but some live nodes have not applied it yet.
//
//	client.go       Config, and how a request is sent
//	credentials.go  which credentials are sent, and how they are kept out of errors
//	resume.go       long transfers go on after a broken connection
//	resume_body.go  sends the body of such a transfer again from any recent byte
//	resume_pace.go  keeps an upload within what it can send again
//	errors.go       error types
//	mesh.go         status, members and settings of the mesh
//	images.go       repositories, tags, history, and where an image is stored
//	inspect.go      the description of an image, and its files
//	deletions.go    deleting many tags and images, and the retention rules
//	failover.go     taking over from a lost zone
//	broken.go       images that cannot be pulled, and moving their tags back
//	releases.go     releases, rollbacks, and the preview of a resume
//	blocks.go       blocked images
//	secrets.go      a change of the mesh's secret, and what is open after a theft
//	machines.go     the machines of Kubernetes clusters
//	findings.go     what to scan, and the search for vulnerabilities
//	space.go        space, untagged images and quotas
//	edge_status.go  how a site follows its centre
//	pins.go         pins
//	sites.go        sites that follow the mesh, their tokens and their pins
//	logbook.go      what sites have served, run and downloaded in the past
//	mirror.go       upstreams and syncs
//	webhooks.go     webhooks
//	edits.go        adding an entry, with fields that are cleared if it exists
//	access.go       accounts, tokens and the access policy
//	teams.go        teams and their rules
//	storage.go      garbage collection and scrubbing
//	diagnostics.go  the archive for a bug report
//	audit.go        the audit trail
//	backup.go       backup, and restore of a mesh or of one repository
//	bucket.go       the bucket and its saves
//	bundles.go      export and import of bundles, and their keys
//	push.go         pushing blobs and manifests
package client
