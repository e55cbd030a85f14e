// Package upstream is a client for registries outside the mesh, such as Docker Hub. It does not
// depend on the rest of the mesh.
//
//	registry.go          Config, Registry, and manifest requests
//	blob.go              blob downloads from any offset
//	lists.go             paged lists of tags and referrers, with size limits
//	catalog.go           the list of repositories
//	request.go           sending a request: token retries and redirects
//	admission.go         each request waits for its turn in package queue
//	response_body.go     reading a response with a size limit and an idle timeout
//	auth_token.go        obtaining and caching a token for each repository
//	auth_challenge.go    parsing WWW-Authenticate
//	auth_unasked.go      logging in at a registry that sends no challenge
//	auth_redirect.go     anonymous tokens for a registry to which requests are redirected
//	auth_anonymous.go    repeating a request without the account
//	auth_credentials.go  passwords and Docker credential helpers
//	refusal.go           whether a login, a repository, an operation or an image was refused
//	ratelimit.go         remaining pulls and Retry-After
//	ratelimit_retry.go   back-off and retries after a 429
//	mesh_detect.go       whether the registry is another mesh, which can send deltas
//	transport.go         connections, and the guard against redirects to local addresses
//	transport_client.go  the client certificate, and which hosts see it
//	errors.go            mapping responses to the errors of internal/oci
//	singleflight.go      sharing one result among identical concurrent requests
//
// Several clients behind one address or account should look like one client to the registry.
// For that, one Registry can serve as the Tokens of the others, and they can Heed its Budget.
package upstream
