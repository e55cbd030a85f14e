// Package linkqueue shares a link between zones among the transfers that wait for it.
//
//	bucket.go  a token bucket with priorities, for the bytes that come in
//	queue.go   limits the copies that go out at once
//	meter.go   measures the speed of a transfer
//
// It knows nothing of blobs or members. Package mesh chooses the rates and the priorities.
package linkqueue
