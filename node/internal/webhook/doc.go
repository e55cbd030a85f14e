// Package webhook sends the changes of tags to HTTP receivers: in order, and at least once.
//
//	service.go    Service, its dependencies, and the operations of the admin API
//	validate.go   checks and normalizes the settings of a webhook
//	store.go      the stored webhooks, as a section of the configuration document
//	edit.go       changes some fields of a webhook, and warns of wider filters
//	replay.go     moves a webhook back in the history, or past old changes when it is repaired
//	secrets.go    encrypts secrets and URLs, and hides the secret parts of a URL
//	cursor.go     the replicated progress of a webhook
//	events.go     turns changes of the history into the events that a webhook asks for
//	payload.go    request bodies: CloudEvents, and distribution's envelope
//	request.go    one signed request, through the address guard
//	sender.go     delivers the events of one webhook, alone or in batches, with retries
//	election.go   which node sends, and starting and stopping its senders
//	probe.go      the test event
//	status.go     pending events, problems and warnings
//
// The history of package metadata is the queue, so a push does no work for a webhook and cannot wait
// for one. Each webhook has one cursor into the history. One node sends, one request at a time, and
// commits the cursor through Raft while it moves. A node that takes over continues at the committed
// cursor, so it repeats the latest events and omits none.
//
// A replay moves the cursor back, and the repair of a restored webhook moves its start mark forward. Both
// are changes of the webhook's settings, so they need no agreement with a running sender.
//
// No node makes a request before the previous one was accepted or given up, so the first arrivals are
// in order even if two nodes believe that they are the sender. A lease keeps the former sender from
// repeating old events after the new one has sent later ones: a sender confirms with the leader that
// it still owns the cursor, and a new owner waits until that confirmation has expired.
//
// A webhook without events causes no traffic between nodes. The election uses only local knowledge,
// and a sender claims the cursor, confirms its lease and commits only when it has something to send,
// or has passed a thousand changes that do not match.
package webhook
