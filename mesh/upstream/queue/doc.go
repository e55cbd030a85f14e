// Package queue orders one node's requests to one upstream, and shares the link among their downloads. It knows nothing
// of HTTP.
//
//	queue.go       Queue: priorities, and the back-off after a rate limit
//	lane.go        how many transfers of one kind run at once
//	size_class.go  which transfers pass each other
//	sample.go      whether the rates show that one side takes too much of the link
//	share.go       when a side yields, and how much it may read then
//	body.go        counts the bytes of a download, and holds it back while it yields
//
// # Admission
//
// Each priority has separate lanes for lookups, ranges, small blobs and large blobs, so nothing waits for work of a lower
// priority or of a larger kind. A lane counts the bytes under way. Clients get a fixed window. Background work gets what
// the link has lately delivered within two round trips and half a second: over a hundred small requests on a fast link,
// and a few on a thin one, where a longer queue would only delay a recall.
//
// # Sharing the link
//
// TCP shares a full link evenly among connections, so a few background downloads would take most of it from one client,
// and many clients nearly all of it from one release. The receiver can prevent that only by reading slowly, which wastes
// the link if the other side cannot use it. So nobody yields unless the rates show that the link limits both sides. It is
// then divided eight to one, for as long as the other side uses the room.
package queue
