// Package upstreamcmd has the commands for other registries, and for the machines that use the mesh as a mirror.
//
//	machines.go            machines
//	upstreams.go           upstream
//	upstreams_takeover.go  upstream take-over, offline and online
//	syncs.go               sync
package upstreamcmd
