// Package plan decides who reads from whom when nodes of a zone pull one image, and which layers a node downloads next. A
// lone blob is an image of one layer. The package does no I/O and reads no clock.
//
//	messages.go  a node's Report, and the Plan that answers it
//	decide.go    from facts to sources: where a layer starts, and whom each node follows
//	planner.go   Planner: the queues of all images, and the search for their holders
//	queue.go     the facts about one image, as reports change them
//	speed.go     finds the node that slows a queue down; paces the reports
//	window.go    the layers that a node starts ahead of its client
//
// The nodes form a queue in the order of their arrival. Each reads the growing copies of its predecessor, and the first
// reads from the holder with most of the image. So a node sends each layer at most once, and no link carries more than
// one image. The order changes only for a slow or silent node, which moves to the end for all layers.
//
// A node downloads nothing below the lowest layer that its own client has requested, and the queue passes it by for those
// layers. If a client needs a layer that the predecessors have not reached, they start it at once.
//
// A Planner exists only in memory. If its node fails, the reports rebuild it on the next node in rank. A plan may be wrong:
// freedom from deadlock does not depend on it, as the package comment of download proves.
package plan
