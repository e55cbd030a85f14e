// Package once gives the repeats of a request the result of the first, so that a double click or a reload does not
// act twice. It knows the requests of one node only.
//
//	once.go      Table, with the requests that run and the latest results
//	response.go  records an HTTP response, and sends it again
package once
