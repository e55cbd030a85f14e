// Package upstreams stores which registries the mesh mirrors, and decides which of them serves a
// repository name. It never contacts an upstream; package mirror does.
//
//	set.go       the upstreams at one moment, and the mapping of names to them; begin here
//	patterns.go  repository patterns in the mesh's names
//	store.go     reading, adding and removing upstreams, as a settings.Kind
//	edit.go      replacing an upstream or some of its fields, and warnings of wider access
//	exposure.go  the refusal to give anonymous clients all private images of an upstream
//	validate.go  the checks of an upstream's settings
//	wildcard.go  the upstream "*", which serves every name that nothing else claims
//	takeover.go  taking a registry over, its old names, and setting it offline
//	password.go  passwords, which are stored encrypted with the mesh's secret
//	prefix.go    the path below which a registry has the repositories
//	min_age.go   when a minimum age may be set
//	health.go    what the settings alone show to be wrong, for the status and the metrics
//
//	certificate.go  client certificates, whose keys are stored like passwords
//
// A mirrored repository is named FOLDER/NAME, where the folder is the upstream's host with "_"
// for a port's colon. Repositories of the wildcard upstream keep their names.
//
// # Extending it
//
// A new field of admin.Upstream needs a line in its Describe, a field in admin.UpstreamEdit and a check in
// validate.go. Secrets are encrypted as in password.go. Package mirror passes the field on to upstream.Config.
package upstreams
