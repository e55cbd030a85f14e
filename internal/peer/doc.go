// Package peer sends small requests to the peer port of another node. Blob streams do not
// use it, except for [ResponseError].
//
// [Open] sends the request, bounds the response and turns an error status into an error.
// [Do] and [Call] read the response for the caller, as bytes or as JSON. The caller's context
// sets the timeout. Nothing here retries, because only the caller knows whether that is safe.
// [Caller] tells a handler which member sent its request. [Gather] asks many members at once.
//
// A request fails in one of four ways:
//
//	ErrNoResponse    no status arrived; the peer may have carried the request out
//	ErrBadResponse   the body was cut off, too large or not the expected JSON
//	ErrRefused       the peer's port does not accept this node; also oci.ErrUnavailable
//	any *oci.Error   the peer's handler returned this error
//
// The first two are not an *oci.Error, so errors.As tells whether the peer has answered.
package peer
