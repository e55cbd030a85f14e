// Package running keeps the images that Kubernetes clusters run, so that their pods can start on any machine while
// all upstreams are down. The agent of each machine reports its pods' images to any node.
//
//	service.go  Service, and what it needs from its node
//	reports.go  the latest reports that this node has received, and their limits
//	resolve.go  which image a container runs, whatever name the runtime gives it
//	union.go    the stored union of all reports, as pins and as a reason to stay
//	store.go    adding to the union, and the days after which an entry ends
//	fetch.go    the leader gets the manifests that the mesh lacks, and limits the bytes
//	gather.go   collecting the reports of all members
//	assess.go   which images are held, and which machines use the mesh
//	status.go   the cached assessment, and its warnings
//	containers.go  which containers are ready, and which run a blocked image
//	silence.go  the last reports of silent machines
//	list.go     the digests that a site reports to its centre
//	runs.go     which machines run each image
//
// # What is stored
//
// Reports stay in the memory of the node that took them, and count for five minutes. That node adds their images to the
// union, a setting, which changes only for a new image and once a day. The union outlasts restarts, and machines that are off.
//
// # How an image is kept
//
// Each entry that the leader admits is a pin of the zone that took the report, for the tag and for the digest that runs. Package prefetch
// fetches and copies its blobs. Unlike an operator's pin it follows no upstream: the leader asks only for what the mesh
// lacks, so that a running image costs no request, and a moved tag no download until a client asks for it.
package running
