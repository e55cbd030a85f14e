// Package settings reads and changes the settings that all nodes of a mesh share, such as the
// accounts, access policy, upstreams, syncs and pins. Raft stores each as a small value under a key.
//
//	store.go       the key-value store that Raft replicates
//	cache.go       a parsed view of the store, refreshed when the store changes
//	plan.go        a transaction: staged changes that are committed atomically
//	table.go       typed values under one key prefix
//	secret.go      confidential values in settings, and encrypting them with a new secret
//	kind.go        a list of settings as a section of the document
//	edit.go        adding a setting, and changing some of its fields
//	document.go    the configuration document: all sections in one plan
//	patterns.go    repository patterns of rules, which are resolved when they are written
//	unmatched.go   warnings of patterns that match no repository
//	unsafe.go      entries that a change must not bring about, but that stay once they are stored
//	yaml.go        the strict YAML decoder, which reports problems with their lines
//	limits.go      the sizes of a document and of its changes
//	references.go  reading a document from a file, with the secrets that it refers to
//	schema.go      the JSON Schema of a document, derived from its Go types
//	diff.go        the changes between two versions of a section, as text
//
// A feature stores its settings in a [Table] and validates them in a [Kind]. Its routes call the
// Kind inside [Update], and [ListSection] adds the same Kind to the [Document], so both ways to
// change a setting run the same checks.
//
// A new kind of setting gets a key prefix of its own, which older nodes ignore. Do not add fields
// to the access policy: older nodes deny every request if they cannot read it. A mesh holds at
// most 10,000 settings, and every write invalidates every Cache on every node, so settings do not
// suit data that is plentiful or changes often.
//
// A change that a request commits with its own context enters the audit trail; api/internal/audit
// says what is shown of it. Keys are shown as they are, so they must hold no secrets.
package settings
