// Package upstreamcmd has the commands for other registries, and for the machines that use the mesh as a mirror.
//
//	machines.go            machines
//	upstreams.go           upstream
//	upstreams_takeover.go  upstream take-over, offline and online
//	upstreams_waiting.go   upstream admit, and the tags that wait
//	syncs.go               sync
package upstreamcmd
